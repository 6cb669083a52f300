//! Forwards the requests for timed locks, and tells the member when their grants are over.
//!
//! Each lock has a random number, under which the member makes its grants. The agent gives the
//! number up before it reports their end, so a late report ends no later grant. Nothing here is
//! stored: after a restart, the earlier grants last as long as their lease.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use http::{HeaderMap, Method};
use quorumd_base::{Span, limits};
use quorumd_client::messages::TimedLockAnswer;
use quorumd_engine::replica::{Moment, TIMED_GRACE, Worker};
use quorumd_support::os::{random_bytes, random_u64};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::Grants;
use super::forward::{Call, IDEMPOTENCY_KEY, Reply, granted, replace_json};
use super::uplink::Uplink;
use crate::api::for_agent::protocol::{
    GENERATION_HEADER, GRANT_HEADER, GRANTS_PATH, UNCLAIMED, read_header, write_header,
};
use crate::api::for_agent::{ApiError, Params, Workers};
use crate::host::Caller;
use crate::node::Clock;

/// After a wait or a retry, a member grants only seconds, less a margin for the time of the wait.
/// If more than this is missing from `for`, the agent extends the lock before it responds.
const SHORTFALL_MAX: Span = Span::from_millis(20);
/// The two clocks can run apart, so a long time is approached in steps.
const LOOK_EVERY: Span = Span::from_secs(1);

/// The timed locks of this agent's callers.
pub(super) struct Locks {
    table: Mutex<Table>,
    uplink: Arc<Uplink>,
}

/// Each number in `by_token` is that of a record with this token.
#[derive(Default)]
struct Table {
    by_number: HashMap<u64, Record>,
    by_token: HashMap<u64, u64>,
}

#[derive(Default)]
struct Record {
    /// The name of the lock, as it is in a path.
    name: String,
    /// `None` before the first grant.
    token: Option<u64>,
    /// The generation of the lease, as long as each one has come from a grant under this number.
    /// Nobody else relies on the lock then, so any member may end it.
    generation: Option<u64>,
    open_requests: usize,
    /// When the grants of each named process are over. `None` stands for all other callers.
    ends: BTreeMap<Option<Worker>, Moment>,
    has_exited: bool,
    /// Wakes the task that reports the end.
    changed: Arc<Notify>,
}

/// A request for a timed lock, until it is answered or its caller disconnects.
struct OpenRequest<'a> {
    locks: &'a Locks,
    number: u64,
    worker: Option<Worker>,
    arrived: Moment,
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        if let Some(record) = self.locks.table().by_number.get_mut(&self.number) {
            record.open_requests -= 1;
            record.changed.notify_one();
        }
    }
}

/// `POST` with `for`, and `DELETE`, of `/v1/locks/{name}`
pub(super) async fn respond(
    grants: &Grants,
    workers: &Arc<Workers>,
    caller: &Caller,
    name: &str,
    mut call: Call,
) -> Result<Reply, ApiError> {
    let locks = &grants.locks;
    let token = Params::parse(call.param("token"), &["token"])?.number("token")?;
    if call.method == Method::DELETE {
        let (reply, _) = locks.uplink.forward(&call).await?;
        if let Some(token) = token.filter(|_| reply.status().is_success()) {
            locks.released(token);
        }
        return Ok(reply);
    }

    let pid = workers.named_by(caller, &Params::parse(call.param("pid"), &["pid"])?)?;
    call.set_param("pid", None);
    let request = OpenRequest {
        locks,
        number: locks.begin(name, token),
        worker: pid.worker(),
        arrived: call.arrived,
    };

    // With a key, the next member finds the waiter's entry, or a grant whose response was lost.
    if call.is_timed_waiter() && !call.headers.contains_key(IDEMPOTENCY_KEY) {
        write_header(&mut call.headers, IDEMPOTENCY_KEY, &u128::from_be_bytes(random_bytes()));
    }
    let (mut reply, answer) = request.send(&mut call).await?;
    let Some(mut answer) = answer else { return Ok(reply) };
    pid.check_alive(grants)?;

    let now = Clock.moment();
    let length = call.duration("for")?.unwrap_or_default();
    let is_short =
        Span::from_millis(answer.until_ms) + SHORTFALL_MAX < now.since(call.arrived) + length;
    if is_short && token.is_none() && call.headers.contains_key(IDEMPOTENCY_KEY) {
        let mut extension =
            Call { headers: HeaderMap::new(), body: Bytes::new(), arrived: now, ..call };
        extension.set_param("wait", None);
        extension.set_param("token", Some(answer.token.to_string()));
        let Ok((_, Some(extended))) = request.send(&mut extension).await else {
            return Err(ApiError::outcome_unknown(
                "the lock was granted, but not for all its time",
            ));
        };
        answer.until_ms = answer.until_ms.max(extended.until_ms);
        pid.check_alive(grants)?;
    }
    if Clock.moment().since(request.arrived).as_millis() >= answer.until_ms {
        return Err(ApiError::outcome_unknown(
            "the lock was granted, but its time is over already",
        ));
    }

    (answer.watches_pid, answer.pid_ignored) = pid.fields();
    replace_json(&mut reply, &answer);
    Ok(reply)
}

impl OpenRequest<'_> {
    /// Returns the member's response, and its grant as counted from the arrival of this request.
    async fn send(&self, call: &mut Call) -> Result<(Reply, Option<TimedLockAnswer>), ApiError> {
        write_header(&mut call.headers, GRANT_HEADER, &self.number);
        let (mut reply, sent) = self.locks.uplink.forward(call).await?;
        if !reply.status().is_success() {
            return Ok((reply, None));
        }
        let mut answer: TimedLockAnswer = granted(&reply)
            .ok_or_else(|| ApiError::outcome_unknown("the member's response cannot be read"))?;
        answer.until_ms += sent.since(self.arrived).as_millis();
        let generation = read_header(reply.headers(), GENERATION_HEADER);
        reply.headers_mut().remove(GENERATION_HEADER);

        let Table { by_number, by_token } = &mut *self.locks.table();
        if let Some(record) = by_number.get_mut(&self.number) {
            let end = self.arrived.after(Span::from_millis(answer.until_ms) + TIMED_GRACE);
            record.ends.entry(self.worker).and_modify(|it| *it = it.or_later(end)).or_insert(end);
            record.token = Some(answer.token);
            record.generation =
                record.generation.map(|last| last + 1).filter(|&next| Some(next) == generation);
            record.has_exited = false;
            by_token.insert(answer.token, self.number);
        }
        Ok((reply, Some(answer)))
    }
}

impl Locks {
    pub(super) fn new(uplink: Arc<Uplink>) -> Arc<Self> {
        Arc::new(Self { table: Mutex::default(), uplink })
    }

    pub(super) fn worker_exited(&self, worker: Worker) {
        for record in self.table().by_number.values_mut() {
            if record.ends.remove(&Some(worker)).is_some() {
                record.has_exited = true;
                record.changed.notify_one();
            }
        }
    }

    pub(super) fn depends_on(&self, worker: Worker) -> bool {
        self.table().by_number.values().any(|record| record.ends.contains_key(&Some(worker)))
    }

    pub(super) fn has_holder(&self) -> bool {
        !self.table().by_token.is_empty()
    }

    /// Counts a request among the open ones of its lock, and returns the lock's number.
    fn begin(self: &Arc<Self>, name: &str, token: Option<u64>) -> u64 {
        let mut table = self.table();
        let number =
            token.and_then(|it| table.by_token.get(&it).copied()).unwrap_or_else(random_u64);
        let record = table.by_number.entry(number).or_insert_with(|| {
            let generation = Some(UNCLAIMED);
            let record = Record { name: name.to_owned(), generation, ..Record::default() };
            tokio::spawn(self.clone().attend(number, record.changed.clone()));
            record
        });
        record.open_requests += 1;
        number
    }

    fn released(&self, token: u64) {
        let mut table = self.table();
        if let Some(record) =
            table.by_token.remove(&token).and_then(|it| table.by_number.remove(&it))
        {
            record.changed.notify_one();
        }
    }

    /// Runs as long as a lock has this number.
    async fn attend(self: Arc<Self>, number: u64, changed: Arc<Notify>) {
        while let Some(pause) = self.do_duty(number) {
            let _ = timeout(pause.as_duration(), changed.notified()).await;
        }
    }

    /// Returns when to look again, or `None` if the lock has ended.
    fn do_duty(&self, number: u64) -> Option<Span> {
        let mut table = self.table();
        let record = table.by_number.get_mut(&number)?;
        let now = Clock.moment();
        record.ends.retain(|_, end| now.until(*end) > Span::ZERO);
        if let Some(left) = record.ends.values().map(|end| now.until(*end)).max() {
            return Some(left.min(left.divided_by(2) + LOOK_EVERY));
        }
        if record.open_requests > 0 {
            return Some(limits::TIMED_WAIT_MAX);
        }

        // A grant whose response was lost stays, because a retry with its idempotency key finds it.
        let Record { name, token, generation, has_exited, .. } = table.by_number.remove(&number)?;
        let token = token?;
        if table.by_token.get(&token) == Some(&number) {
            table.by_token.remove(&token);
        }
        let mut call = Call::delete(format!("{GRANTS_PATH}/{name}"));
        write_header(&mut call.headers, GRANT_HEADER, &number);
        call.set_param("token", Some(token.to_string()));
        call.set_param("generation", generation.map(|it| it.to_string()));
        call.set_param("exited", Some(has_exited.to_string()));
        tokio::spawn(self.uplink.clone().release(call, limits::TIMEOUT_MAX));
        None
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
