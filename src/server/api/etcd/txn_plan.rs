//! Says an etcd transaction in the terms of the store, from one state of this node.
//!
//! The store cannot keep the value or lease of a key, or read past revisions. So a put copies what
//! it keeps, and past revisions are read afterwards. If the key or revision is missing, etcd fails
//! only if the comparisons choose that operation, so they are evaluated here too. Whatever a plan
//! assumes about the state becomes a comparison of a further transaction around it.

use quorumd_base::{Feature, Revision, limits};
use quorumd_engine::state::{
    Compare, CompareField, CompareOp, Outcome, Record, Refusal, Selection, StateMachine, Txn,
    TxnOperation,
};

use super::call::lease_id;
use super::keys::{lease_of, selection};
use super::range::past_revision;
use super::txn_response::Reads;
use super::wire::fault::{COMPACTED, Fault, KEY_NOT_FOUND, LEASE_NOT_FOUND, TOO_MANY_OPERATIONS};
use super::wire::messages::{
    Compare as CompareRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

/// A transaction of the store.
pub(super) struct Plan {
    pub(super) txn: Txn,
    /// True if `txn` only compares the assumptions, and has the request as its one operation.
    pub(super) is_guarded: bool,
}

/// Translates a valid request. Errors if it would fail in this state.
pub(super) fn plan(
    machine: &StateMachine,
    request: &TxnRequest,
    reads: Reads,
) -> Result<Plan, Fault> {
    let mut planner = Planner { machine, reads, assumptions: Vec::new(), may_fail: false };
    let mut txn = planner.txn(request)?;
    if planner.may_fail {
        if let Outcome::Refused(refusal @ Refusal::DuplicateKey) = machine.read_txn(&txn) {
            return Err(refusal.into());
        }
        planner.check_chosen(request)?;
    }

    let is_guarded = !planner.assumptions.is_empty();
    if is_guarded {
        let then = vec![TxnOperation::Txn(txn)];
        txn = Txn { compares: planner.assumptions, then, or_else: Vec::new() };
    }
    check_size(&txn, machine.format())?;
    Ok(Plan { txn, is_guarded })
}

/// Refuses a transaction that some member could not decode.
fn check_size(txn: &Txn, format: u32) -> Result<(), Fault> {
    let max = match Feature::EtcdTxns.is_in(format) {
        true => limits::TXN_NESTED_OPERATIONS_MAX,
        false => limits::TXN_OPERATIONS_MAX,
    };
    let fits = txn.compares.len() <= limits::TXN_OPERATIONS_MAX
        && txn.longest_list() <= max
        && txn.depth() <= limits::TXN_DEPTH_MAX;
    if fits { Ok(()) } else { Err(TOO_MANY_OPERATIONS) }
}

struct Planner<'a> {
    machine: &'a StateMachine,
    reads: Reads,
    assumptions: Vec<Compare>,
    /// True if an operation in any list needs a missing key or revision.
    may_fail: bool,
}

impl Planner<'_> {
    fn txn(&mut self, request: &TxnRequest) -> Result<Txn, Fault> {
        Ok(Txn {
            compares: read_compares(request)?,
            then: self.list(&request.success)?,
            or_else: self.list(&request.failure)?,
        })
    }

    fn list(&mut self, operations: &[RequestOp]) -> Result<Vec<TxnOperation>, Fault> {
        let mut list = Vec::new();
        for operation in operations {
            if let Some(range) = &operation.request_range {
                self.may_fail |= self.check_revision(range).is_err();
                if self.reads.is_in_entry(range) {
                    list.push(TxnOperation::Get(selection(&range.key, &range.range_end)?));
                }
            } else if let Some(put) = &operation.request_put {
                list.push(self.put(put));
            } else if let Some(delete) = &operation.request_delete_range {
                list.push(TxnOperation::Delete(selection(&delete.key, &delete.range_end)?));
            } else if let Some(txn) = &operation.request_txn {
                list.push(TxnOperation::Txn(self.txn(txn)?));
            }
        }
        Ok(list)
    }

    fn put(&mut self, put: &PutRequest) -> TxnOperation {
        let (mut value, mut lease) = (put.value.clone(), lease_of(put));
        match self.kept(put) {
            Ok(Some(record)) => {
                self.assume(unchanged(Selection::Key(record.key), record.mod_revision));
                value = if put.ignore_value { record.value } else { value };
                lease = if put.ignore_lease { record.lease } else { lease };
            }
            Ok(None) => {}
            Err(_) => self.may_fail = true,
        }
        TxnOperation::Put { key: put.key.clone(), value, lease }
    }

    /// Returns the record whose value or lease a put keeps.
    fn kept(&self, put: &PutRequest) -> Result<Option<Record>, Fault> {
        if !put.ignore_value && !put.ignore_lease {
            return Ok(None);
        }
        self.machine.get(&put.key, None)?.ok_or(KEY_NOT_FOUND).map(Some)
    }

    fn check_revision(&self, range: &RangeRequest) -> Result<(), Fault> {
        // Only in a transaction, etcd compares a negative revision with that of the last
        // compaction, which is -1 before the first.
        let is_compacted = self.machine.compact_revision() > Revision(0);
        if range.revision < -1 || (range.revision == -1 && is_compacted) {
            return Err(COMPACTED);
        }
        if let Some(past) = past_revision(range) {
            self.machine.get(&range.key, Some(past))?;
        }
        Ok(())
    }

    /// Returns the first error of the chosen operations. As in etcd, those of puts come first.
    fn check_chosen(&mut self, request: &TxnRequest) -> Result<(), Fault> {
        let mut chosen = Vec::new();
        self.choose(request, &mut chosen)?;
        for put in chosen.iter().filter_map(|it| it.request_put.as_ref()) {
            self.kept(put)?;
            if lease_of(put).is_some_and(|lease| self.machine.lease(lease).is_none()) {
                return Err(LEASE_NOT_FOUND);
            }
        }
        let mut ranges = chosen.iter().filter_map(|it| it.request_range.as_ref());
        ranges.try_for_each(|range| self.check_revision(range))
    }

    /// Collects the operations that would run now, and assumes that the store chooses the same.
    fn choose<'r>(
        &mut self,
        request: &'r TxnRequest,
        chosen: &mut Vec<&'r RequestOp>,
    ) -> Result<(), Fault> {
        let compares = read_compares(request)?;
        let operations = if self.all_hold(compares.clone())? {
            for compare in compares {
                self.assume(self.without_value(compare)?);
            }
            &request.success
        } else {
            self.assume(self.cause_of_failure(compares)?);
            &request.failure
        };
        for operation in operations {
            match &operation.request_txn {
                Some(txn) => self.choose(txn, chosen)?,
                None => chosen.push(operation),
            }
        }
        Ok(())
    }

    /// Returns a comparison that implies one which holds now. A copy of its value could double the
    /// size of the entry.
    fn without_value(&self, compare: Compare) -> Result<Compare, Fault> {
        if let (Selection::Key(key), CompareField::Value(_)) = (&compare.keys, &compare.field)
            && let Some(record) = self.machine.get(key, None)?
        {
            return Ok(unchanged(compare.keys, record.mod_revision));
        }
        Ok(compare)
    }

    /// Returns a comparison that holds now, and only while one of `compares` fails.
    fn cause_of_failure(&self, compares: Vec<Compare>) -> Result<Compare, Fault> {
        for compare in compares {
            if self.all_hold(vec![compare.clone()])? {
                continue;
            }
            for record in self.machine.records(&compare.keys, None, self.machine.revision())? {
                let keys = Selection::Key(record.key);
                if !self.all_hold(vec![Compare { keys: keys.clone(), ..compare.clone() }])? {
                    return Ok(unchanged(keys, record.mod_revision));
                }
            }
            // It fails because none of its keys exists.
            return Ok(unchanged(compare.keys, Revision(0)));
        }
        unreachable!("comparisons fail together only if one of them fails")
    }

    fn all_hold(&self, compares: Vec<Compare>) -> Result<bool, Fault> {
        match self.machine.read_txn(&Txn { compares, ..Txn::default() }) {
            Outcome::Refused(refusal) => Err(refusal.into()),
            outcome => Ok(matches!(outcome, Outcome::Txn { succeeded: true, .. })),
        }
    }

    fn assume(&mut self, compare: Compare) {
        if !self.assumptions.contains(&compare) {
            self.assumptions.push(compare);
        }
    }
}

fn unchanged(keys: Selection, revision: Revision) -> Compare {
    Compare { keys, field: CompareField::ModRevision(revision), op: CompareOp::Equal }
}

fn read_compares(request: &TxnRequest) -> Result<Vec<Compare>, Fault> {
    request.compare.iter().map(read_compare).collect()
}

fn read_compare(request: &CompareRequest) -> Result<Compare, Fault> {
    let mut op = match request.result {
        0 => CompareOp::Equal,
        1 => CompareOp::Greater,
        2 => CompareOp::Less,
        3 => CompareOp::NotEqual,
        _ => return Err(Fault::invalid("etcdserver: unknown result of a comparison")),
    };

    // The store has no negative numbers. Each version and revision is greater than those, just as
    // it is less than the largest number.
    let mut number = |number: Option<i64>| {
        u64::try_from(number.unwrap_or_default()).unwrap_or_else(|_| {
            op = match op {
                CompareOp::Greater => CompareOp::Less,
                CompareOp::Less => CompareOp::Greater,
                symmetric => symmetric,
            };
            u64::MAX
        })
    };
    let field = match request.target {
        0 => CompareField::Version(number(request.version)),
        1 => CompareField::CreateRevision(Revision(number(request.create_revision))),
        2 => CompareField::ModRevision(Revision(number(request.mod_revision))),
        3 => CompareField::Value(request.value.clone().unwrap_or_default()),
        4 => CompareField::Lease(lease_id(request.lease.unwrap_or_default())),
        _ => return Err(Fault::invalid("etcdserver: unknown target of a comparison")),
    };
    Ok(Compare { keys: selection(&request.key, &request.range_end)?, field, op })
}
