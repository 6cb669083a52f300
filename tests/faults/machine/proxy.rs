//! Passes the connections between members through a TCP proxy on each host, as a service mesh does.
//!
//! A daemon's kernel then knows only the hop to its own proxy, and all its peers seem to dial from
//! its own host. The proxies have no timeouts, and keep running while their host is frozen.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::OriginalDst;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;

use super::host::Host;
use super::run_tool;

const PEER_PORT: u16 = 7400;
/// Receives what the daemon of this host has dialed.
const OUTBOUND_PORT: u16 = 7410;
/// Receives what the proxies of other hosts have dialed.
const INBOUND_PORT: u16 = 7411;

/// Forwards the host's connections until it no longer has this network namespace.
pub fn start(host: Arc<Host>, namespace: u64) {
    let rules = format!(
        "add table ip mesh ; add chain ip mesh dials {{ type nat hook output priority 0 ; }} ; \
         add rule ip mesh dials oifname eth0 tcp dport {PEER_PORT} redirect to :{OUTBOUND_PORT}"
    );
    run_tool(&format!("nsenter --net={} nft {rules}", host.namespace_path()));

    let file = File::open(host.namespace_path()).unwrap();
    std::thread::spawn(move || {
        // The thread of the runtime inherits the namespace.
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.spawn(serve(OUTBOUND_PORT, |socket| Ok((dialed_ip(socket)?, INBOUND_PORT).into())));
        runtime
            .spawn(serve(INBOUND_PORT, |socket| Ok((socket.local_addr()?.ip(), PEER_PORT).into())));

        while host.state().namespace == Some(namespace) {
            sleep(Duration::from_millis(200));
        }
    });
}

/// Returns where a connection led before it was redirected.
fn dialed_ip(socket: &TcpStream) -> io::Result<IpAddr> {
    let address = getsockopt(socket, OriginalDst)?;
    Ok(Ipv4Addr::from(u32::from_be(address.sin_addr.s_addr)).into())
}

async fn serve(port: u16, next_hop: fn(&TcpStream) -> io::Result<SocketAddr>) {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await.unwrap();
    loop {
        let (mut near, _) = listener.accept().await.unwrap();
        // An error closes both connections.
        tokio::spawn(async move {
            let mut far = TcpStream::connect(next_hop(&near)?).await?;
            near.set_nodelay(true)?;
            far.set_nodelay(true)?;
            copy_bidirectional(&mut near, &mut far).await
        });
    }
}
