//! Runs three etcd processes, and locks through a TLS connection to a follower.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, bail};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::api::retry;
use crate::etcd_server::{certificates, command};
use crate::grpc::Channel;
use crate::messages::{
    GrantRequest, GrantResponse, LockRequest, LockResponse, StatusRequest, StatusResponse,
    UnlockRequest, UnlockResponse,
};
use crate::servers::{Servers, free_ports};

const IP: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// A cluster and its one client, whose lease is created beforehand and outlasts the run.
pub struct Etcd {
    channel: Channel,
    lease: i64,
    _servers: Servers,
}

impl Etcd {
    pub async fn start(program: &Path, directory: &Path) -> Result<Self> {
        fs::create_dir(directory)?;
        certificates(directory, &[IP])?;
        let address = |port: &u16| SocketAddr::new(IP, *port);
        let addresses = free_ports(3)?.map(|ports| Vec::from_iter(ports.iter().map(address)));
        let commands = [0, 1, 2].map(|node| {
            let mut command = command(program, directory, node, &addresses, "https");
            command.arg("--cert-file").arg(directory.join("peer.pem"));
            command.arg("--key-file").arg(directory.join("peer.key"));
            command
        });
        let servers = Servers::start(commands, directory)?;

        let mut channel =
            retry(async || connect_to_follower(directory, &addresses[0]).await).await?;
        let request = GrantRequest { ttl: 600, id: 0 };
        let granted: GrantResponse =
            channel.unary("/etcdserverpb.Lease/LeaseGrant", &request).await?;
        Ok(Self { channel, lease: granted.id, _servers: servers })
    }

    pub async fn lock_and_release(&mut self) -> Result<()> {
        let request = LockRequest { name: "order".into(), lease: self.lease };
        let held: LockResponse = self.channel.unary("/v3lockpb.Lock/Lock", &request).await?;
        let request = UnlockRequest { key: held.key };
        let _: UnlockResponse = self.channel.unary("/v3lockpb.Lock/Unlock", &request).await?;
        Ok(())
    }
}

async fn connect_to_follower(directory: &Path, members: &[SocketAddr]) -> Result<Channel> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&fs::read(directory.join("ca.pem"))?)?)?;
    let mut tls = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let connector = TlsConnector::from(Arc::new(tls));

    for &address in members {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let mut channel =
            Channel::over(connector.connect(IP.into(), socket).await?, address).await?;
        let status: StatusResponse =
            channel.unary("/etcdserverpb.Maintenance/Status", &StatusRequest {}).await?;
        if status.header.is_some_and(|own| ![0, own.member_id].contains(&status.leader)) {
            return Ok(channel);
        }
    }
    bail!("etcd has no leader")
}
