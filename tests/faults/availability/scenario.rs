//! Lists the services of a run, the faults, and the hosts that each fault is aimed at.

use std::fmt;

use crate::history::{MILLISECOND, SECOND, Time};

/// The indexes of the hosts that can run the services: two voters and a learner.
pub const CANDIDATES: [usize; 3] = [1, 2, 3];
/// The index of the learner from which the run looks at the cluster. It is never the victim.
pub const OBSERVER: usize = 4;
pub const FOLLOWED_KEY: &str = "primary";

#[derive(Debug, PartialEq)]
pub struct Service {
    pub name: &'static str,
    /// A service without a virtual IP is a command.
    pub address: Option<&'static str>,
    /// The rest of the service file.
    pub settings: &'static str,
    pub ttl: Time,
    /// The longest stall of the holder for which the manual leaves the service time to stop.
    pub survives: Time,
}

pub const DEFAULT: Service = Service {
    name: "default",
    address: Some("10.77.0.101"),
    settings: "",
    ttl: 2_800 * MILLISECOND,
    survives: 500 * MILLISECOND,
};
pub const LONG: Service = Service {
    name: "long",
    address: Some("10.77.0.102"),
    settings: "ttl: 30s",
    ttl: 30 * SECOND,
    survives: 15 * SECOND,
};
pub const FOLLOWER: Service = Service {
    name: "follower",
    address: Some("10.77.0.103"),
    settings: "follows: {key: primary}",
    ..DEFAULT
};
pub const COMMAND: Service =
    Service { name: "command", address: None, settings: "", ttl: 6 * SECOND, survives: 2 * SECOND };
pub const SERVICES: [&Service; 4] = [&DEFAULT, &LONG, &FOLLOWER, &COMMAND];

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    /// SIGKILL for the daemon, which is started again.
    Crash,
    /// SIGTERM for the daemon, which is started again.
    Restart,
    /// SIGKILL for the daemon, which stays down.
    DeadDaemon,
    /// SIGKILL for all supervisors, which stay down.
    DeadSupervisors,
    PowerCut,
    Isolate,
    CannotSend,
    CannotReceive,
    PulledCable,
    /// The packets that the victim sends are 400 ms late.
    Slow,
    /// The packets that the victim sends are 700 ms late.
    VerySlow,
    /// A fifth of the packets that the victim sends are lost.
    Lossy,
    /// SIGSTOP for all processes of the victim, for 0.3 s.
    ShortPause,
    /// The same for 3.5 s.
    Pause,
    /// The victim has no carrier for 0.2 s.
    LinkFlap,
    /// A firewall forgets the victim's connections, and admits new ones.
    ForgetConnections,
    /// The victim's packets of over 1,400 bytes are dropped, and a value of 3 KB is written.
    SmallMtu,
    /// The disk is full, and writes use up the preallocated log space.
    FullDisk,
    HungDisk,
    /// No fsync returns on any host for 30 s.
    StorageStall,
    /// An application of root uses up the store, the leases and the connections.
    Runaway,
    /// The victim's supervisors die while such an application runs on a standby.
    BesideRunaway,
}

use Fault::*;

impl Fault {
    /// Returns `None` for a fault that lasts until the services must have recovered.
    pub fn length(self) -> Option<Time> {
        match self {
            Crash | Restart => Some(0),
            LinkFlap => Some(200 * MILLISECOND),
            ShortPause => Some(300 * MILLISECOND),
            Pause => Some(3_500 * MILLISECOND),
            ForgetConnections | SmallMtu => Some(10 * SECOND),
            Runaway => Some(15 * SECOND),
            StorageStall => Some(30 * SECOND),
            _ => None,
        }
    }

    /// Returns true if the victim serves no client, whatever runs there.
    pub fn is_unreachable(self) -> bool {
        self.is_stall()
            || matches!(self, PowerCut | Isolate | CannotSend | CannotReceive | PulledCable)
    }

    pub fn is_stall(self) -> bool {
        matches!(self, ShortPause | Pause | LinkFlap)
    }

    pub fn is_slowness(self) -> bool {
        matches!(self, Slow | VerySlow | Lossy)
    }
}

/// Selects the victim, which has other roles too by chance.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    Leader,
    Holder(&'static Service),
}

use Target::*;

#[derive(Clone, Copy, Debug)]
pub struct Scenario(pub Fault, pub Target);

const SCENARIOS: &[(Fault, &[Target])] = &[
    (Crash, &[Leader, Holder(&DEFAULT)]),
    (Restart, &[Leader, Holder(&DEFAULT), Holder(&COMMAND)]),
    (DeadDaemon, &[Holder(&COMMAND)]),
    (DeadSupervisors, &[Holder(&FOLLOWER)]),
    (PowerCut, &[Leader, Holder(&LONG)]),
    (Isolate, &[Leader, Holder(&COMMAND)]),
    (CannotSend, &[Leader]),
    (CannotReceive, &[Leader, Holder(&DEFAULT)]),
    (PulledCable, &[Holder(&DEFAULT)]),
    (Slow, &[Leader, Holder(&DEFAULT)]),
    (VerySlow, &[Holder(&DEFAULT), Holder(&FOLLOWER)]),
    (Lossy, &[Leader, Holder(&DEFAULT)]),
    (ShortPause, &[Leader, Holder(&DEFAULT), Holder(&COMMAND)]),
    (Pause, &[Leader, Holder(&LONG)]),
    (LinkFlap, &[Leader, Holder(&DEFAULT), Holder(&LONG)]),
    (ForgetConnections, &[Leader, Holder(&COMMAND)]),
    (SmallMtu, &[Leader, Holder(&COMMAND)]),
    (FullDisk, &[Leader, Holder(&FOLLOWER)]),
    (HungDisk, &[Leader, Holder(&FOLLOWER)]),
    (StorageStall, &[Leader]),
    (Runaway, &[Holder(&COMMAND)]),
    (BesideRunaway, &[Holder(&DEFAULT)]),
];

/// Returns all scenarios, or those in a list such as `Crash,Slow/leader`.
pub fn scenarios(names: Option<&str>) -> Vec<Scenario> {
    let all = SCENARIOS
        .iter()
        .flat_map(|(fault, targets)| targets.iter().map(|target| Scenario(*fault, *target)));
    let Some(names) = names else { return all.collect() };

    let choices: Vec<String> = all.clone().map(|scenario| scenario.to_string()).collect();
    let select = |name: &str| {
        let is_named = |it: &Scenario| format!("{it}/").starts_with(&format!("{name}/"));
        let named: Vec<Scenario> = all.clone().filter(is_named).collect();
        assert!(!named.is_empty(), "{name}: choose from {choices:?}");
        named
    };
    names.split(',').flat_map(select).collect()
}

impl fmt::Display for Scenario {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self(fault, Leader) => write!(formatter, "{fault:?}/leader"),
            Self(fault, Holder(service)) => write!(formatter, "{fault:?}/{}", service.name),
        }
    }
}
