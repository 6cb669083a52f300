//! Makes hosts members of the cluster: join tokens, certificates, and the change of the membership.
//!
//! Start at `enrolment.rs`, which runs the tasks of `members/` and `certificates/`.
//!
//! # How a host joins
//!
//! 1. An administrator creates a *token* through any member ([`create_token`]). The store keeps the
//!    public half of its secret under `_tokens/<id>`, with the token's expiry, its role, and the
//!    name it is for.
//! 2. The host dials a member on the peer port. The member shows a certificate of the CA that the
//!    token pins. The host sends a request for a certificate, with a proof that it knows the
//!    secret.
//! 3. A voter that holds the CA key (a *signer*; `_ca/signers/<name>`) checks the request
//!    (`certificates/issuer.rs`). One transaction marks the token as used and writes
//!    `_joins/<name>`. If two members receive the request at the same time, only one transaction
//!    succeeds. The certificate is signed after that. If the response was lost, the host can repeat
//!    the request with the same key until the token expires.
//! 4. The host starts with an empty data directory, and waits to be added. The leader reads
//!    `_joins/<name>`, dials the host, and adds it as a learner (`members/add_members.rs`). If
//!    requested, the host becomes a voter when it has caught up. Until the host is added, an
//!    administrator can cancel the join (`members/joins.rs`).
//!
//! # Renewal
//!
//! A node whose certificate was made by `init` or `join` requests its next certificate after two
//! thirds of the current one's life. It uses the same protocol, and authenticates with the current
//! certificate (`certificates/renew.rs`). After an outage this may have expired: a signer accepts
//! the newest certificate of a member while it has no leader, and for a day after its own start or
//! a step of its clock.
//!
//! A certificate is renewed only for the member that owns it, not for a removed host whose name is
//! in use again (`state/ownership.rs`).
//!
//! # Status of other members
//!
//! A member uses the same protocol to request the status of any other member
//! (`members/member_status.rs`). Learners have no links with each other, and a node may respond
//! even if its links are down.
//!
//! # Time
//!
//! Whether a token has expired is decided by the signer's own clock or the newest timestamp in the
//! log, whichever is later. So a signer whose clock is behind does not extend the token. The clock
//! of the log does not jump (`replica/log_clock.rs`). A token whose expiry is too far in the future
//! was created by a node with a wrong clock, and counts as expired.
//!
//! # Tasks
//!
//! [`Enrolment::start`] starts all tasks, and they end with the [`Enrolment`]:
//!
//! - *add_members* adds hosts while this node leads.
//! - *replace_voters* replaces voters that have lost their data, while this node leads.
//! - *ephemeral* removes silent ephemeral learners, while this node leads.
//! - *member_file* records this node's cluster outside of its data directory.
//! - *signer* announces in the store whether this node can sign.
//! - *rotation* does this node's part when the CA is replaced (`certificates/rotation.rs`).
//! - *split* blocks a new node that another cluster takes for its member.
//! - *renewal* renews this node's certificate, unless certificates are issued by hand.
//!
//! No task keeps a path or a key: each step takes them from the configuration in force.
//!
//! `peer/` handles frames and connections, and `pki/` the certificates. The local API decides who
//! may create tokens.

mod certificates;
mod clean_stop;
mod enrolment;
mod file_notes;
pub(crate) mod members;
mod state;

pub(crate) use certificates::secret::warning as secret_warning;
pub use certificates::tokens::{NewToken, TokenInfo, create_token, list_tokens, revoke_token};
pub(crate) use clean_stop::{has_left, record_stop};
pub use enrolment::{CaMember, CaStatus, Enrolment};
pub(crate) use members::ephemeral::record_removals;
pub(crate) use members::joins::{PendingJoin, cancel_join, list_joins, record_added_hosts};
pub use members::member_file::start_mode;
pub(crate) use members::split::{end_split_block, remove_split_block};
pub use state::error::EnrollError;
pub use state::options::{AuthorityOptions, EnrollOptions, MemberFile};
pub use state::records::{Phase, Role, TokenState};
