//! Moves keys and their values to new allocations, without changing the state.
//!
//! An allocator returns only pages that are completely free. After a deletion of scattered keys,
//! the remaining ones keep nearly all pages in use. New copies fill some of these pages, so that
//! the others become free.

use std::ops::Bound;

use bytes::Bytes;

use super::{Content, History, Version};
use crate::state::StateMachine;

impl StateMachine {
    /// Moves the keys after `after`, until about `bytes_max` have been moved. Returns the key after
    /// which to continue, or `None` at the end.
    pub fn reallocate(&mut self, after: Option<&Bytes>, bytes_max: u64) -> Option<Bytes> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        // All copies are made before anything is freed, so that they fill the same pages.
        let mut copies = Vec::new();
        let mut bytes = 0;
        for (key, history) in self.keys.map.range::<Bytes, _>((start, Bound::Unbounded)) {
            let Version { revision, ref content, author, hash } = history.newest;
            let content = content.as_ref().map(|it| Content { value: copy(&it.value), ..*it });
            copies.push((copy(key), History::of(Version { revision, content, author, hash })));
            bytes += history.newest.bytes(key);
            if bytes >= bytes_max {
                break;
            }
        }

        let last =
            if bytes >= bytes_max { copies.last().map(|(key, _)| key.clone()) } else { None };

        // `insert` alone would keep the old allocation of the key, so the key is removed first.
        for (key, mut history) in copies {
            // Older versions stay in place, because the next compactions free them anyway.
            history.older = self.keys.map.remove(&key).expect("the key was just found").older;
            self.keys.map.insert(key, history);
        }
        last
    }
}

/// Copies bytes, unless an event, a lease or a reader shares them: they would then exist twice.
fn copy(bytes: &Bytes) -> Bytes {
    if bytes.is_unique() { Bytes::copy_from_slice(bytes) } else { bytes.clone() }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorumd_base::Revision;

    use crate::state::StateMachine;
    use crate::state::keys::Content;

    const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

    /// Returns a state with values of about 10,000 bytes that nothing else shares. The last key has
    /// an older version too.
    fn state() -> StateMachine {
        let mut machine = StateMachine::founded(None);
        for (revision, key) in (1..).map(Revision).zip(KEYS) {
            let value = Bytes::from(key.repeat(10_000));
            let content = Content { value, create_revision: revision, version: 1, lease: None };
            let key = Bytes::copy_from_slice(key.as_bytes());
            machine.keys.add::<()>(key, revision, None, |_| Ok(Some(content))).unwrap();
        }
        let value = Bytes::from("new".repeat(3_000));
        let content = Content { value, create_revision: Revision(5), version: 2, lease: None };
        machine.keys.add::<()>("e".into(), Revision(6), None, |_| Ok(Some(content))).unwrap();
        machine
    }

    fn addresses(machine: &StateMachine) -> [*const u8; 5] {
        KEYS.map(|key| machine.keys.content(key.as_bytes()).unwrap().1.value.as_ptr())
    }

    /// Takes one step. Returns its result, and for each key whether its value has moved.
    fn step(machine: &mut StateMachine, after: Option<&Bytes>) -> (Option<Bytes>, Vec<bool>) {
        let before = addresses(machine);
        let last = machine.reallocate(after, 20_000);
        (last, before.iter().zip(addresses(machine)).map(|(old, new)| *old != new).collect())
    }

    #[test]
    fn steps_move_each_value_once_and_change_nothing() {
        let mut machine = state();
        let (last, moved) = step(&mut machine, None);
        assert_eq!(moved, [true, true, false, false, false]);
        let (last, moved) = step(&mut machine, last.as_ref());
        assert_eq!(moved, [false, false, true, true, false]);
        let (last, moved) = step(&mut machine, last.as_ref());
        assert_eq!((last, moved), (None, vec![false, false, false, false, true]));
        assert_eq!(machine.keys, state().keys);
    }

    #[test]
    fn a_shared_value_is_not_copied() {
        let mut machine = state();
        let _reader = machine.keys.content(b"a").unwrap().1.value.clone();
        assert_eq!(step(&mut machine, None).1, [false, true, false, false, false]);
    }
}
