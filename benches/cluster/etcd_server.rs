//! Prepares the certificates and the command lines of the etcd processes.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

use crate::servers::{node_directory, node_name};

/// Returns the command of one member. `scheme` is that of its URL for clients.
pub fn command(
    program: &Path,
    directory: &Path,
    number: usize,
    [clients, peers]: &[Vec<SocketAddr>; 2],
    scheme: &str,
) -> Command {
    let client = format!("{scheme}://{}", clients[number]);
    let peer = format!("https://{}", peers[number]);
    let cluster: Vec<String> = peers
        .iter()
        .enumerate()
        .map(|(number, address)| format!("{}=https://{address}", node_name(number)))
        .collect();
    let mut command = Command::new(program);
    command
        .arg("--data-dir")
        .arg(node_directory(directory, number))
        .args(["--name", &node_name(number), "--log-level", "error"])
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
        .args(["--initial-cluster", &cluster.join(","), "--initial-cluster-token", "bench"])
        .arg("--peer-client-cert-auth")
        .arg("--peer-trusted-ca-file")
        .arg(directory.join("ca.pem"))
        .arg("--peer-cert-file")
        .arg(directory.join("peer.pem"))
        .arg("--peer-key-file")
        .arg(directory.join("peer.key"));
    command
}

/// Creates a CA, and one certificate for these addresses that all members use.
pub fn certificates(directory: &Path, ips: &[IpAddr]) -> Result<()> {
    let authority_key = KeyPair::generate()?;
    let mut authority = CertificateParams::new(Vec::new())?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    fs::write(directory.join("ca.pem"), authority.self_signed(&authority_key)?.pem())?;
    let key = KeyPair::generate()?;
    let mut member = CertificateParams::new(Vec::from_iter(ips.iter().map(IpAddr::to_string)))?;
    member.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let signed = member.signed_by(&key, &Issuer::new(authority, authority_key))?;
    fs::write(directory.join("peer.pem"), signed.pem())?;
    fs::write(directory.join("peer.key"), key.serialize_pem())?;
    Ok(())
}
