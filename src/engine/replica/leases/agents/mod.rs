//! Decides the steps of candidates behind an agent, which may change its member at any time.
//!
//! Members remember nothing about such a candidate (`member.rs`), so a change moves nothing. The
//! agent remembers the candidate (`candidate.rs`) and its steps (`steps.rs`). Each of its requests
//! may reach a member at any later time. A step is safe because the queue entry outlasts it:
//!
//! - The lease cannot expire, because it was renewed after the request arrived, and its deadline
//!   covers the step.
//! - No member releases the entry by itself. Before the agent sends a release, it gives up the
//!   candidate's identity, and passes on no further step under it.
//! - No member shortens the lease by itself. The agent names the generation to shorten, and then
//!   requests only steps under a later generation.
//!
//! A restarted agent keeps these promises by the candidate's file. So a release waits until the
//! file says that the identity was given up, an order to shorten until the file names it, and a
//! step until the file and all writes under way cover it. If the file cannot be changed, nothing
//! was sent, and the candidate continues as before. The response to a step waits until the file
//! names its process.
//!
//! `lock.rs` has the agent's record of a timed lock, whose number is given up like an identity.

#[cfg(test)]
mod agents_test;
pub(crate) mod candidate;
pub(crate) mod lock;
pub(crate) mod member;
pub(crate) mod steps;
