//! Requests for a certificate, from a host that has none or whose certificate expires soon,
//! requests from a member for the status of another member, and the responses to both.
//!
//! They use the peer port with their own application protocol: one request and one response for
//! each connection. `enroll/` decides which host gets a certificate, and which one gets the status.

use bytes::Bytes;
use quorumd_base::limits;

use super::codec::{codes, message, one_of};
use crate::raft::Member;

/// A request for a certificate or a status: the first frame of a connection, at most
/// [`JOIN_REQUEST_BYTES_MAX`](quorumd_base::limits::JOIN_REQUEST_BYTES_MAX) long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinRequest {
    /// Requests the first certificate of a host that has a join token.
    Join(JoinWithToken),
    /// Requests the next certificate of the node that the certificate of this connection names.
    Renew {
        /// A certificate signing request (PKCS#10, DER). Only its public key is used.
        request: Bytes,
    },
    /// Requests the status of the node that receives this request.
    Status,
    /// Requests a page of that node's agents, which comes as a [`JoinAnswer::Status`].
    Agents {
        /// Where the page begins, as JSON. `api/health/agent_list.rs` writes and reads it.
        cursor: Bytes,
    },
}

/// The request of a host that wants to become a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinWithToken {
    /// The id of the join token.
    pub token: String,
    /// The node name that the host wants.
    pub name: String,
    /// The address at which members will reach the host: "host:port".
    pub address: String,
    /// True if the host wants to become a voter once it has caught up.
    pub voter: bool,
    /// A certificate signing request (PKCS#10, DER). Only its public key is used.
    pub request: Bytes,
    /// The signature of [`JoinWithToken::signed_bytes`], made with the secret of the token.
    pub proof: Bytes,
}

impl JoinWithToken {
    /// Returns the bytes that the proof signs: all other fields, and a value that only the two ends
    /// of this connection can derive (RFC 8446, section 7.5). So nobody can use the proof on
    /// another connection.
    pub fn signed_bytes(&self, exporter: &[u8; 32]) -> Vec<u8> {
        let mut message = b"quorumd-join/1\0".to_vec();
        message.extend_from_slice(exporter);
        message.push(u8::from(self.voter));
        for part in
            [self.token.as_bytes(), self.name.as_bytes(), self.address.as_bytes(), &self.request]
        {
            let length = u32::try_from(part.len()).unwrap_or(u32::MAX);
            message.extend_from_slice(&length.to_le_bytes());
            message.extend_from_slice(part);
        }
        message
    }
}

/// The response to a [`JoinRequest`], at most
/// [`JOIN_ANSWER_BYTES_MAX`](quorumd_base::limits::JOIN_ANSWER_BYTES_MAX) long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinAnswer {
    /// This member does not have the CA key. The members at these addresses may have it.
    Ask {
        /// At least one address, each "host:port".
        addresses: Vec<String>,
    },
    /// The certificate was issued.
    Issued(Admission),
    /// The host gets no certificate, or no status.
    Refused(JoinRefusal),
    /// The status of the node.
    Status {
        /// The JSON of `GET /v1/status`, without the members. `api/health/cluster.rs` writes and
        /// reads it.
        json: Bytes,
    },
}

/// The certificate of a host, and what it needs to connect to the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// The certificate, PEM.
    pub certificate: String,
    /// The certificates of all CAs that members trust, PEM.
    pub roots: String,
    /// Name and address of each voter.
    pub voters: Vec<Member>,
    /// True if the host will become a voter.
    pub voter: bool,
    /// True if the host is removed when it stays silent, and may then join again.
    pub ephemeral: bool,
}

/// The reason why a host gets no certificate. The texts are for the person who joins the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum JoinRefusal {
    /// Too many hosts send requests at the same time.
    #[error("this member is busy with requests from other hosts; try again in a moment")]
    Busy,
    /// The token has expired.
    #[error("the join token has expired; create a new one with `quorumctl token create`")]
    Expired,
    /// The name, the address or the certificate signing request is invalid.
    #[error("the request is invalid; compare the quorumd versions of both hosts")]
    Malformed,
    /// A member already has this name.
    #[error(
        "a member of this name exists; to replace it, create the token with `quorumctl token \
         create --replace NAME`"
    )]
    NameTaken,
    /// Another host is joining under this name and is not a member yet.
    #[error(
        "another host is joining under this name; use another name, or, if that host is lost, \
         create the token with `quorumctl token create --replace NAME`"
    )]
    NameJoining,
    /// This member knows no member that has the CA key.
    #[error(
        "no known member has the CA key; docs/operations/cluster.md explains how to install it on \
         a voter"
    )]
    NoAuthority,
    /// The certificate of this connection does not belong to a member.
    #[error(
        "the node is not a member of the cluster, or was removed: let it join again, with a new \
         token and an empty data directory"
    )]
    NotMember,
    /// This member cannot reach a leader.
    #[error("this member cannot reach a leader; try again in a moment")]
    NotReady,
    /// The proof was made with a wrong secret.
    #[error("the secret of the join token is wrong; copy the whole token again")]
    Proof,
    /// An operator has removed this ephemeral learner.
    #[error(
        "an operator has removed this node, so it does not rejoin by itself: empty its data \
         directory, or run `quorumctl members add NAME=HOST:PORT` on a voter"
    )]
    Removed,
    /// The token was revoked.
    #[error(
        "the join token was revoked; create a new one with `quorumctl token create`, and repeat \
         its options, such as --role or --ephemeral"
    )]
    Revoked,
    /// The token is for a learner, and the host wants to become a voter.
    #[error(
        "the join token is for a learner; join without --voter, or create a token with `quorumctl \
         token create --role voter`"
    )]
    Role,
    /// The token is for another name.
    #[error("the join token was made for another name; use that name, or create another token")]
    TokenName,
    /// There is no such token.
    #[error(
        "the cluster does not know this join token: it was used or expired long ago, or is for \
         another cluster with the same CA; create a new one with `quorumctl token create`"
    )]
    Unknown,
    /// The token was used by another host.
    #[error("the join token has been used; create a new one with `quorumctl token create`")]
    Used,
}

impl JoinRefusal {
    /// Returns true if the same request may succeed in a moment.
    pub fn is_transient(self) -> bool {
        matches!(self, JoinRefusal::Busy | JoinRefusal::NotReady)
    }
}

/// The maximum length of a token id in bytes.
const TOKEN_ID_BYTES_MAX: usize = 64;

one_of! {
    JoinRequest {
        1 Join(0),
        2 Renew(request: 1..=limits::JOIN_REQUEST_BYTES_MAX),
        3 Status {},
        4 Agents(cursor: 1..=limits::JOIN_REQUEST_BYTES_MAX),
    }
    JoinAnswer {
        1 Issued(0),
        2 Ask { 1 addresses: (1..=limits::VOTERS_MAX, 1..=limits::ADDRESS_BYTES_MAX) },
        3 Refused(0),
        4 Status(json: 1..=limits::JOIN_ANSWER_BYTES_MAX),
    }
}

message! {
    JoinWithToken {
        1 token: 1..=TOKEN_ID_BYTES_MAX,
        2 name: 1..=limits::NODE_NAME_BYTES_MAX,
        3 address: 1..=limits::ADDRESS_BYTES_MAX,
        4 voter,
        5 request: 1..=limits::JOIN_REQUEST_BYTES_MAX,
        6 proof: 1..=limits::JOIN_REQUEST_BYTES_MAX,
    }
    Admission {
        1 certificate: 1..=limits::JOIN_ANSWER_BYTES_MAX,
        2 roots: 1..=limits::JOIN_ANSWER_BYTES_MAX,
        3 voters: 0..=limits::VOTERS_MAX,
        4 voter,
        5 ephemeral,
    }
}

codes! {
    JoinRefusal {
        1 Busy,
        2 Expired,
        3 Malformed,
        4 NameTaken,
        5 NameJoining,
        6 NoAuthority,
        7 NotMember,
        8 NotReady,
        9 Proof,
        10 Revoked,
        11 Role,
        12 TokenName,
        13 Unknown,
        14 Used,
        15 Removed,
    }
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use quorumd_base::limits;

    use crate::raft::Member;
    use crate::wire::{
        Admission, JoinAnswer, JoinRefusal, JoinRequest, JoinWithToken, WireError,
        encode_join_answer, encode_join_request, read_join_answer, read_join_request,
    };

    fn order() -> JoinWithToken {
        JoinWithToken {
            token: "0011223344556677".to_owned(),
            name: "web2".to_owned(),
            address: "10.0.0.2:7400".to_owned(),
            voter: true,
            request: Bytes::from_static(b"request"),
            proof: Bytes::from_static(b"proof"),
        }
    }

    #[test]
    fn requests_and_answers_decode_to_themselves() {
        for request in [
            JoinRequest::Join(order()),
            JoinRequest::Renew { request: Bytes::from_static(b"r") },
            JoinRequest::Status,
            JoinRequest::Agents { cursor: Bytes::from_static(b"{}") },
        ] {
            let mut buffer = BytesMut::from(&encode_join_request(&request)[..]);
            assert_eq!(read_join_request(&mut buffer), Ok(Some(request)));
        }
        for response in [
            JoinAnswer::Ask { addresses: vec!["a:1".to_owned(), "b:1".to_owned()] },
            JoinAnswer::Refused(JoinRefusal::Used),
            JoinAnswer::Status { json: Bytes::from_static(b"{}") },
            JoinAnswer::Issued(Admission {
                ephemeral: false,
                certificate: "c".to_owned(),
                roots: "r".to_owned(),
                voters: vec![Member { name: "web1".to_owned(), address: "a:1".to_owned() }],
                voter: false,
            }),
        ] {
            let mut buffer = BytesMut::from(&encode_join_answer(&response)[..]);
            assert_eq!(read_join_answer(&mut buffer), Ok(Some(response)));
        }
    }

    #[test]
    fn a_long_or_empty_request_is_refused() {
        let long = Bytes::from(vec![1; limits::JOIN_REQUEST_BYTES_MAX]);
        let request = JoinRequest::Join(JoinWithToken { request: long, ..order() });
        let mut buffer = BytesMut::from(&encode_join_request(&request)[..64]);
        let limit = limits::JOIN_REQUEST_BYTES_MAX;
        assert_eq!(read_join_request(&mut buffer), Err(WireError::TooLong { limit }));
        let empty = JoinRequest::Join(JoinWithToken { name: String::new(), ..order() });
        let mut buffer = BytesMut::from(&encode_join_request(&empty)[..]);
        assert!(read_join_request(&mut buffer).is_err());
    }

    #[test]
    fn the_proof_covers_every_field_and_the_connection() {
        let signed_bytes = order().signed_bytes(&[1; 32]);
        let mut others = vec![order().signed_bytes(&[2; 32])];
        others.push(JoinWithToken { voter: false, ..order() }.signed_bytes(&[1; 32]));
        let moved = JoinWithToken { token: "x".into(), name: "yz".into(), ..order() };
        let shifted = JoinWithToken { token: "xy".into(), name: "z".into(), ..order() };
        assert_ne!(moved.signed_bytes(&[1; 32]), shifted.signed_bytes(&[1; 32]));
        others.push(JoinWithToken { address: "b:1".into(), ..order() }.signed_bytes(&[1; 32]));
        others.push(JoinWithToken { request: Bytes::new(), ..order() }.signed_bytes(&[1; 32]));
        assert!(others.iter().all(|other| *other != signed_bytes));
    }
}
