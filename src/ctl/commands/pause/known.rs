//! Finds the work that obeys a pause, and the work that a typed name means.
//!
//! Supervisors and the candidates of `/v1/lead` obey pauses, and exactly these have reports. This
//! reads the reports and not the list of services, which omits work that is stopped on all hosts,
//! and includes the agents' elections of `/v1/elections`, which ignore a pause.

use std::collections::BTreeSet;

use quorumd_base::SERVICE_REPORT_PREFIX;
use quorumd_client::{Client, ListOptions, Record, ServiceId, ServiceKind};
use quorumd_supervisor::exit::Failure;

/// All work that runs, waits, or has been stopped without `quorumctl services remove`.
pub(super) struct KnownWork(BTreeSet<ServiceId>);

impl KnownWork {
    pub(super) async fn read(client: &Client) -> Result<Self, Failure> {
        let reports = client.list_all_with(SERVICE_REPORT_PREFIX, ListOptions::default()).await;
        let ids = reports.map_err(Failure::of_read)?.into_iter().filter_map(ids_in).flatten();
        Ok(Self(ids.collect()))
    }

    /// Returns the work that a pause of this name stops.
    pub(super) fn obeying(&self, name: &[u8]) -> impl Iterator<Item = &ServiceId> {
        self.0.iter().filter(move |id| id.pause_names().iter().any(|it| it.as_bytes() == name))
    }

    pub(super) fn obeys(&self, name: &[u8]) -> bool {
        self.obeying(name).next().is_some()
    }

    /// Returns `NAME` for `KIND/NAME`, unless other work has one of these names: an election may be
    /// called `job/report`.
    pub(super) fn without_kind(&self, typed: &[u8]) -> Option<String> {
        let id = ServiceId::parse(str::from_utf8(typed).ok()?)?;
        let has_pause = id.kind != ServiceKind::Address && id.queue_name().is_some();
        let is_taken = self.obeys(typed) || self.obeys(id.name.as_bytes());
        (has_pause && (self.0.contains(&id) || !is_taken)).then_some(id.name)
    }

    /// Returns the work whose name is most like this one.
    pub(super) fn nearest(&self, name: &[u8]) -> Option<&ServiceId> {
        let name = String::from_utf8_lossy(name).to_lowercase();
        let plain = ServiceId::parse(&name).map_or(name, |id| id.name);
        let pausable = self.0.iter().filter(|id| id.queue_name().is_some());
        pausable.min_by_key(|id| strsim::osa_distance(&plain, &id.name.to_lowercase()))
    }
}

/// Returns the work that a key `_services/HOST/KIND/NAME` or `_services/HOST/departed` names.
fn ids_in(record: Record) -> Option<Vec<ServiceId>> {
    let path = str::from_utf8(&record.key).ok()?.strip_prefix(SERVICE_REPORT_PREFIX)?;
    match path.split_once('/')? {
        (_, "departed") => {
            let departures: Vec<(String, u64)> = serde_json::from_slice(&record.value?).ok()?;
            Some(departures.iter().filter_map(|(id, _)| ServiceId::parse(id)).collect())
        }
        (_, id) => Some(vec![ServiceId::parse(id)?]),
    }
}
