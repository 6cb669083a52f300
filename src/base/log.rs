//! The macros of `tracing`, with the targets that operators use in `QUORUMD_LOG` and in searches.
//!
//! A target is the module's path in the library `quorumd`, such as `quorumd::engine::raft`. By
//! itself, `tracing` would name the package: `quorumd_engine::raft`.

#[doc(hidden)]
pub use tracing;
pub use tracing::field::display;

pub use crate::{log_debug as debug, log_error as error, log_info as info, log_warn as warn};

/// Replaces the leading `quorumd_` of a module path by `quorumd::`. `N` is the resulting length.
pub const fn target_bytes<const N: usize>(module_path: &str) -> [u8; N] {
    let (_, module) = module_path.split_at("quorumd_".len());
    let mut target = [0; N];
    let (head, tail) = target.split_at_mut("quorumd::".len());
    head.copy_from_slice(b"quorumd::");
    tail.copy_from_slice(module.as_bytes());
    target
}

/// Logs at the given level, with the target of the calling module.
#[macro_export]
macro_rules! log_at {
    ($level:ident, $($event:tt)+) => {{
        const BYTES: [u8; module_path!().len() + 1] = $crate::log::target_bytes(module_path!());
        const TARGET: &str = match str::from_utf8(&BYTES) {
            Ok(target) => target,
            Err(_) => unreachable!(),
        };
        use $crate::log::tracing;
        tracing::event!(target: TARGET, tracing::Level::$level, $($event)+)
    }};
}

/// Logs a failure from which the program cannot recover.
#[macro_export]
macro_rules! log_error {
    ($($event:tt)+) => { $crate::log_at!(ERROR, $($event)+) };
}

/// Logs a problem despite which the program works.
#[macro_export]
macro_rules! log_warn {
    ($($event:tt)+) => { $crate::log_at!(WARN, $($event)+) };
}

/// Logs an event that an operator may look up later.
#[macro_export]
macro_rules! log_info {
    ($($event:tt)+) => { $crate::log_at!(INFO, $($event)+) };
}

/// Logs a detail for developers.
#[macro_export]
macro_rules! log_debug {
    ($($event:tt)+) => { $crate::log_at!(DEBUG, $($event)+) };
}
