//! Tests of the whole API, most of them through a socket with one node behind it.
//!
//! Start at `socket_test.rs`, whose server the others use.

mod hostile_test;
mod load_test;
mod openapi_test;
mod permit_test;
mod quota_test;
mod samples_test;
mod sharing_test;
mod socket_test;
mod turn_test;
mod waiter_test;
