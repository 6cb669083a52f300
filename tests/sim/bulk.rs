//! Simulates a client that writes tens of thousands of keys, and then reads or deletes all of them
//! at once or compacts their history. None of its requests may make one entry do an unbounded
//! amount of work (`invariants/entry_bounded.rs`).

use bytes::Bytes;
use quorumd_base::Rng;
use quorumd_engine::state::{Condition, Operation, Selection, Txn, TxnOperation};

/// Number of keys that one transaction writes.
const KEYS_AT_ONCE: u64 = 100;

/// The progress of a client that writes very many keys.
#[derive(Debug)]
pub struct Bulk {
    keys: u64,
    value_bytes: u64,
    written: u64,
}

impl Bulk {
    /// Draws the number of keys and the size of their values.
    pub fn draw(rng: &mut Rng) -> Self {
        let large = rng.chance(1, 4);
        let (keys, value_bytes) = if large { (3_000, 8_000) } else { (100_000, 30) };
        Self { keys: rng.between(keys / 5, keys), value_bytes, written: 0 }
    }

    /// Returns the next operation to submit.
    pub fn next(&mut self, rng: &mut Rng, newest: quorumd_base::Revision) -> Operation {
        if self.written < self.keys {
            let numbers = self.written..self.written + KEYS_AT_ONCE;
            self.written += KEYS_AT_ONCE;
            return put_all(numbers, self.value_bytes);
        }
        match rng.below(5) {
            // The values become shorter, and their memory must be freed.
            0 => put_all(0..KEYS_AT_ONCE, 1),
            1 => {
                let selection = Selection::Prefix(Bytes::from_static(b"b0"));
                Operation::Delete { selection, condition: Condition::None }
            }
            2 => Operation::Compact { revision: newest },
            _ => {
                let everything = TxnOperation::Get(Selection::Prefix(Bytes::new()));
                let then = vec![everything; 20];
                Operation::Txn(Txn { compares: Vec::new(), then, or_else: Vec::new() })
            }
        }
    }
}

fn put_all(numbers: std::ops::Range<u64>, value_bytes: u64) -> Operation {
    let value = Bytes::from(vec![b'v'; value_bytes as usize]);
    let put = |number| TxnOperation::Put {
        key: Bytes::from(format!("b{number:06}")),
        value: value.clone(),
        lease: None,
    };
    let then = numbers.map(put).collect();
    Operation::Txn(Txn { compares: Vec::new(), then, or_else: Vec::new() })
}
