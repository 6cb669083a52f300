//! What the unit tests of several packages and the simulator share. Each module stands alone.
//!
//! This is a package instead of a feature of the others, because a feature that only tests turn on
//! would make `cargo test` compile everything again after `cargo build`.

pub mod disk;
pub mod fuzz;
pub mod scripted_daemon;
pub mod scripts;

/// `caught_by!(Name, check())` declares the test `Name::is_caught`, in which `check()` must pass
/// without the deliberate error, and panic with it.
#[macro_export]
macro_rules! caught_by {
    ($name:ident, $check:expr) => {
        #[allow(non_snake_case, reason = "the test is named after the error")]
        mod $name {
            use super::*;

            #[test]
            #[cfg_attr(not(debug_assertions), ignore = "needs debug assertions")]
            fn is_caught() {
                fn check() {
                    $check;
                }
                check();

                let mutation = quorumd_base::mutation::Mutation::$name;
                let result = std::panic::catch_unwind(|| mutation.with(check));
                assert!(result.is_err(), "the check also passes with {mutation:?}");
            }
        }
    };
}
