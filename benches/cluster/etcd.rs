//! Runs a cluster of etcd processes with TLS between them, and uses its gRPC API.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::etcd_server::{certificates, command};
use crate::grpc::{Channel, Streaming};
use crate::messages::{
    CampaignRequest, CampaignResponse, CreateWatch, GrantRequest, GrantResponse, KeepAliveRequest,
    KeepAliveResponse, LockRequest, LockResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, StatusRequest, StatusResponse, UnlockRequest, UnlockResponse, WatchRequest,
    WatchResponse,
};
use crate::quorumd::Quorumd;
use crate::servers::Servers;
use crate::service::{Address, Cluster, Session, Terms};
use crate::site::{Endpoint, Site};

/// A cluster of etcd processes.
pub struct Etcd {
    /// Where the clients of each node connect.
    endpoints: Vec<Endpoint>,
    servers: Servers,
}

impl Etcd {
    /// Starts a cluster in an empty directory.
    pub fn start(program: &Path, site: &Site) -> Result<Self> {
        let directory = site.directory();
        certificates(directory, &site.ips())?;
        let addresses = site.free_addresses()?;
        let commands =
            (0..site.members).map(|node| command(program, directory, node, &addresses, "http"));
        let servers = Servers::start(site.place(commands)?, directory)?;
        Ok(Self { endpoints: site.endpoints(&addresses[0]), servers })
    }
}

impl Cluster for Etcd {
    type Session = Client;

    async fn session(&self, node: usize) -> Result<Client> {
        Client::connect(&self.endpoints[node]).await
    }

    fn address(&self, node: usize) -> Result<Address> {
        Ok(Address::Etcd(self.endpoints[node].clone()))
    }

    fn members(&self) -> usize {
        self.servers.pids().len()
    }

    fn pids(&self) -> Result<Vec<u32>> {
        Ok(self.servers.pids())
    }

    fn require_running(&self) -> Result<()> {
        self.servers.require_running()
    }

    fn restart(&mut self) -> Result<()> {
        self.servers.restart()
    }
}

/// A cluster of quorumd, used through its etcd-compatible API.
pub struct EtcdPorts(Quorumd);

impl EtcdPorts {
    /// Starts a cluster in an empty directory.
    pub fn start(program: &Path, site: &Site) -> Result<Self> {
        Quorumd::start(program, site).map(Self)
    }
}

impl Cluster for EtcdPorts {
    type Session = Client;

    async fn session(&self, node: usize) -> Result<Client> {
        Client::connect(&Endpoint::loopback(self.0.etcd_port(node)?)).await
    }

    fn members(&self) -> usize {
        self.0.members()
    }

    fn pids(&self) -> Result<Vec<u32>> {
        self.0.pids()
    }

    fn require_running(&self) -> Result<()> {
        self.0.require_running()
    }

    fn restart(&mut self) -> Result<()> {
        self.0.restart()
    }
}

/// A client with its own connection. It opens its streams when it needs them.
pub struct Client {
    channel: Channel,
    keepalives: Option<Streaming<KeepAliveResponse>>,
    events: Option<Streaming<WatchResponse>>,
}

impl Session for Client {
    async fn leads(&mut self) -> Result<bool> {
        let path = "/etcdserverpb.Maintenance/Status";
        let status: StatusResponse = self.channel.unary(path, &StatusRequest {}).await?;
        Ok(status.header.is_some_and(|header| header.member_id == status.leader))
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        let request = PutRequest { key: key.into(), value: value.into(), lease: 0 };
        let _: PutResponse = self.channel.unary("/etcdserverpb.KV/Put", &request).await?;
        Ok(())
    }

    async fn get(&mut self, key: &str) -> Result<()> {
        let request = RangeRequest { key: key.into() };
        let answer: RangeResponse = self.channel.unary("/etcdserverpb.KV/Range", &request).await?;
        if answer.count != 1 {
            bail!("key {key} does not exist");
        }
        Ok(())
    }

    async fn grant(&mut self, ttl: Duration) -> Result<String> {
        Ok(self.grant_at_least(ttl).await?.0)
    }

    /// Sends all keepalives over one stream, as etcd's own client does.
    async fn keepalive(&mut self, lease: &str) -> Result<()> {
        let request = KeepAliveRequest { id: lease.parse()? };
        let stream = match &mut self.keepalives {
            Some(stream) => {
                stream.send(&request).await?;
                stream
            }
            unopened => {
                let path = "/etcdserverpb.Lease/LeaseKeepAlive";
                unopened.insert(self.channel.stream(path, &request).await?)
            }
        };
        if stream.message().await?.ttl == 0 {
            bail!("lease {lease} has expired");
        }
        Ok(())
    }

    async fn lead(&mut self, name: &str, _terms: Terms, lease: &str) -> Result<()> {
        let request = CampaignRequest { name: name.into(), lease: lease.parse()? };
        let path = "/v3electionpb.Election/Campaign";
        let _: CampaignResponse = self.channel.unary(path, &request).await?;
        Ok(())
    }

    async fn lock(&mut self, name: &str, lease: &str) -> Result<String> {
        let request = LockRequest { name: name.into(), lease: lease.parse()? };
        let answer: LockResponse = self.channel.unary("/v3lockpb.Lock/Lock", &request).await?;
        Ok(String::from_utf8(answer.key)?)
    }

    async fn unlock(&mut self, _name: &str, held: &str) -> Result<()> {
        let request = UnlockRequest { key: held.into() };
        let _: UnlockResponse = self.channel.unary("/v3lockpb.Lock/Unlock", &request).await?;
        Ok(())
    }

    async fn watch(&mut self, key: &str) -> Result<()> {
        let request = WatchRequest { create: Some(CreateWatch { key: key.into() }) };
        let stream = self.channel.stream("/etcdserverpb.Watch/Watch", &request).await?;
        if !self.events.insert(stream).message().await?.created {
            bail!("the watch was not created");
        }
        Ok(())
    }

    async fn event(&mut self) -> Result<()> {
        let events = self.events.as_mut().context("no watch on this connection")?;
        while events.message().await?.events.is_empty() {}
        Ok(())
    }
}

impl Client {
    /// Connects to a server.
    pub async fn connect(endpoint: &Endpoint) -> Result<Self> {
        let channel = Channel::over(endpoint.connect().await?, endpoint.address).await?;
        Ok(Self { channel, keepalives: None, events: None })
    }

    /// Creates a lease, and returns it with the time to live that the server has chosen.
    pub async fn grant_at_least(&mut self, ttl: Duration) -> Result<(String, Duration)> {
        let request = GrantRequest { ttl: i64::try_from(ttl.as_secs())?, id: 0 };
        let answer: GrantResponse =
            self.channel.unary("/etcdserverpb.Lease/LeaseGrant", &request).await?;
        Ok((answer.id.to_string(), Duration::from_secs(answer.ttl.try_into()?)))
    }
}
