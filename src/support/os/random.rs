//! Random bytes from the kernel.

use rustix::rand::{GetRandomFlags, getrandom};

/// Returns bytes that nobody can predict. Waits until the kernel has collected enough entropy,
/// which it does while the host boots.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    let mut filled = 0;
    while filled < N {
        // getrandom(2) fails only if a signal interrupts it.
        filled += getrandom(&mut bytes[filled..], GetRandomFlags::empty()).unwrap_or(0);
    }
    bytes
}

/// Returns a number that nobody can predict.
pub fn random_u64() -> u64 {
    u64::from_le_bytes(random_bytes())
}
