//! Limits the rate and the number of the requests of one rule on this member.
//!
//! A budget is time: each request and each byte postpones the moment at which all is paid.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use quorumd_base::{limits, lock};

use crate::host::AgentRuleOptions;
use crate::sidecar::http::stream::Body;

/// How far any agent may get its rule ahead of the rate. An agent within its share may get twice as
/// far, so a runaway agent does not starve the others of its rule.
const BURST: Duration = Duration::from_secs(1);
/// That share is one of so many.
const SHARES: u32 = 16;
/// For how long a poll beyond the rate is delayed rather than refused. That is enough for all of
/// `max_streams` at the default limits.
const POLL_DELAY_MAX: Duration = Duration::from_secs(3);
/// Bytes are charged afterwards, and block a rule for at most so long.
const DEBT_MAX: Duration = Duration::from_secs(60);
/// So many bytes of a request cost as much as a request. All members store them.
const RECEIVED_BYTES: f64 = 4_096.0;
/// The same for a response.
const SENT_BYTES: f64 = 65_536.0;
/// The renewals per second that the shortest lease needs.
const RENEWALS_PER_LEASE: u64 = 3;
/// Largest number of open requests of one class on one connection.
pub(crate) const OPEN_PER_AGENT_MAX: u32 = 1_024;
/// A rule may have the idempotency keys of so many seconds at `max_rate`, with their releases.
const IDEMPOTENCY_SECONDS: u64 = 2 * limits::IDEMPOTENCY_MILLIS_MIN / 1_000;
/// The limit of a rule without `max_rate`, whose default is meant for bursts. These take 250 MB.
const IDEMPOTENCY_KEYS_DEFAULT: usize = 1_000_000;

const _: () = assert!(
    IDEMPOTENCY_KEYS_DEFAULT as u64 >= 1_500 * limits::IDEMPOTENCY_MILLIS_MIN / 1_000
        && 7 * IDEMPOTENCY_KEYS_DEFAULT < limits::IDEMPOTENCY_KEYS_MAX,
    "each of seven rules must be able to wait for 1,500 locks per second"
);

/// Returns how many idempotency keys and tombstones the agents of a rule may have.
pub(crate) fn idempotency_keys_max(rule: &AgentRuleOptions) -> usize {
    if rule.has_default_rate {
        return IDEMPOTENCY_KEYS_DEFAULT;
    }
    ((rule.max_rate * IDEMPOTENCY_SECONDS) as usize).min(limits::IDEMPOTENCY_KEYS_MAX / 4)
}

/// Each class of requests has its own budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Ordinary,
    /// Renewals, releases and reports.
    Holder,
    /// Long polls, whose rate depends on how often others change the keys. A delayed poll returns
    /// several changes at once. While they are open, they count as ordinary requests.
    Poll,
}

/// Counts things up to a limit that a reload may change.
#[derive(Default)]
pub(crate) struct Count(Arc<AtomicU64>);

/// One of these things.
pub(crate) struct Slot(Arc<AtomicU64>);

impl Count {
    pub(crate) fn take(&self, max: u64) -> Option<Slot> {
        let slot = Slot(self.0.clone());
        (self.0.fetch_add(1, Ordering::Relaxed) < max).then_some(slot)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// What a rule or an agent uses of one class.
#[derive(Default)]
pub(crate) struct Budget {
    open: Count,
    paid_at: Mutex<Option<Instant>>,
}

/// The budgets, by [`Class`].
pub(crate) type Budgets = [Arc<Budget>; 3];

impl Budget {
    pub(crate) fn open_requests(&self) -> u64 {
        self.open.0.load(Ordering::Relaxed)
    }

    /// Adds `cost` to the debt. Returns the debt before, or `None` if that has reached `credit`.
    fn spend(&self, cost: Duration, credit: Duration, now: Instant) -> Option<Duration> {
        let mut paid_at = lock(&self.paid_at);
        let debt = paid_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        if debt < credit {
            *paid_at = Some(now + (debt + cost).min(DEBT_MAX));
        }
        (debt < credit).then_some(debt)
    }
}

/// An admitted request, which is open until its response has been sent.
pub(crate) struct Ticket {
    of_rule: Arc<Budget>,
    of_agent: Arc<Budget>,
    max_rate: f64,
    delay: Duration,
    _slots: (Slot, Slot),
}

impl Ticket {
    /// Admits a request, or returns the name of the limit.
    pub(crate) fn new(
        rule: &AgentRuleOptions,
        class: Class,
        of_rule_and_agent: [&Budgets; 2],
        now: Instant,
    ) -> Result<Self, &'static str> {
        let budgets = |class: Class| of_rule_and_agent.map(|it| &it[class as usize]);
        let (leases, delay_max) = match class {
            Class::Ordinary => (0, Duration::ZERO),
            Class::Holder => (rule.rights.max_leases.unwrap_or(0), Duration::ZERO),
            Class::Poll => (0, POLL_DELAY_MAX),
        };
        let [of_rule, of_agent] =
            budgets(if class == Class::Poll { Class::Ordinary } else { class });
        let _slots = (
            of_agent.open.take(OPEN_PER_AGENT_MAX.into()).ok_or("streams of one agent")?,
            of_rule.open.take(rule.max_streams + leases).ok_or("max_streams")?,
        );

        let rate = rule.max_rate + RENEWALS_PER_LEASE * leases;
        let cost = Duration::from_secs(1).div_f64(rate as f64);
        let [of_rule, of_agent] = budgets(class);
        let is_within_share = of_agent.spend(cost * SHARES, BURST, now).is_some();
        let credit = if is_within_share { 2 * BURST } else { BURST };
        let debt = of_rule.spend(cost, credit + delay_max, now).ok_or("max_rate")?;
        let delay = debt.saturating_sub(credit);

        // Bytes are charged afterwards, and their debt must not block renewals.
        let payer = if class == Class::Holder { Class::Ordinary } else { class };
        let [of_rule, of_agent] = budgets(payer).map(Arc::clone);
        Ok(Self { of_rule, of_agent, max_rate: rule.max_rate as f64, delay, _slots })
    }

    /// Waits until the request fits the rate.
    pub(crate) async fn until_due(&self) {
        if !self.delay.is_zero() {
            tokio::time::sleep(self.delay).await;
        }
    }

    pub(crate) fn charge_received(&self, bytes: usize) {
        self.charge(bytes as f64 / RECEIVED_BYTES);
    }

    fn charge(&self, requests: f64) {
        let cost = Duration::from_secs_f64(requests / self.max_rate);
        let now = Instant::now();
        self.of_rule.spend(cost, DEBT_MAX, now);
        self.of_agent.spend(cost * SHARES, DEBT_MAX, now);
    }
}

/// What an unsent response counts against.
#[derive(Clone)]
pub(crate) enum Charge {
    /// That of a session or a refusal.
    Slot {
        _slot: Option<Arc<Slot>>,
    },
    Request(Arc<Ticket>),
}

/// A body whose bytes keep their charge, because HTTP/2 may queue them after the body's end.
pub(crate) struct ChargedBody(pub Body, pub Charge);

struct ChargedBytes {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl HttpBody for ChargedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        /// The price of a request includes so many bytes of each message.
        const FREE_BYTES: usize = 1_024;

        let Self(body, charge) = self.get_mut();
        let charged = |bytes: Bytes| {
            if let (Charge::Request(ticket), FREE_BYTES..) = (&*charge, bytes.len()) {
                ticket.charge(bytes.len() as f64 / SENT_BYTES);
            }
            Bytes::from_owner(ChargedBytes { bytes, _charge: charge.clone() })
        };
        Pin::new(body).poll_frame(context).map_ok(|frame| frame.map_data(charged))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_beyond_the_rate_wait_for_a_bounded_time_and_block_no_other_request() {
        let rule = AgentRuleOptions { max_rate: 100, max_streams: 1, ..Default::default() };
        let [shared, own] = <[Budgets; 2]>::default();
        let now = Instant::now();
        let delay = |class| Ticket::new(&rule, class, [&shared, &own], now).ok().map(|it| it.delay);

        let delays = Vec::from_iter(std::iter::from_fn(|| delay(Class::Poll)));
        assert_eq!(delays.len(), 400);
        assert_eq!([100, 200, 399].map(|poll| delays[poll].as_millis()), [0, 1_000, 2_990]);
        assert_eq!(delay(Class::Ordinary), Some(Duration::ZERO));
    }

    #[test]
    fn the_bytes_of_a_renewal_block_no_other_renewal() {
        let rule = AgentRuleOptions { max_rate: 100, max_streams: 1, ..Default::default() };
        let [shared, own] = <[Budgets; 2]>::default();
        let ticket = |class| Ticket::new(&rule, class, [&shared, &own], Instant::now());

        ticket(Class::Holder).unwrap().charge_received(30_000_000);
        assert!(ticket(Class::Holder).is_ok());
        assert!(ticket(Class::Ordinary).is_err());
    }

    #[test]
    fn a_runaway_agent_gets_the_rate_and_leaves_a_modest_one_its_requests() {
        let mut rule = AgentRuleOptions { max_rate: 100, max_streams: 1, ..Default::default() };
        rule.rights.max_leases = Some(100);
        let [shared, runaway, modest] = <[Budgets; 3]>::default();
        let start = Instant::now();

        for (class, rate) in [(Class::Ordinary, 100), (Class::Holder, 400)] {
            let mut admitted = 0;
            for millis in 0..10_000 {
                let now = start + Duration::from_millis(millis);
                admitted += u32::from(Ticket::new(&rule, class, [&shared, &runaway], now).is_ok());
                if millis % 200 == 0 {
                    assert!(Ticket::new(&rule, class, [&shared, &modest], now).is_ok());
                }
            }
            assert!((10 * rate..12 * rate).contains(&admitted), "{class:?}: {admitted}");
        }
    }
}
