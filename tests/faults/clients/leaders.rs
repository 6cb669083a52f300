//! Leads with a short TTL through the Rust client, and records the times at which it may work.
//!
//! `client.py` does the same through the Python package.

use std::time::Duration;

use quorumd::client::{self, Leadership};
use tokio::time::{sleep, timeout};

use super::{Client, runtime};
use crate::history::{Event, MILLISECOND, now};
use crate::machine::programs::SHORT_TTL_ELECTIONS;
use crate::nemesis::choose;

const ELECTION: &str = SHORT_TTL_ELECTIONS[0];
/// Pairs of a grace and a TTL in milliseconds. Most TTLs are the smallest for their grace.
const TIMES: [(u64, u64); 4] = [(66, 2_000), (500, 3_000), (900, 3_000), (2_000, 4_320)];

/// Campaigns as a new candidate for each turn. Half of them fall silent instead of leaving.
pub fn with_short_ttl(mut client: Client) {
    let runtime = runtime();
    let library = client::Client::new(&client.socket);
    loop {
        client.pause(1_000);
        let (grace, ttl) = choose(&mut client.rng, &TIMES);
        let library = if client.rng.chance(1, 2) { library.with_pid() } else { library.clone() };
        let mut candidate = library.candidate(ELECTION);

        runtime.block_on(async {
            let [grace, ttl] = [grace, ttl].map(Duration::from_millis);
            let token = match candidate.lead_with_ttl(grace, ttl, Duration::MAX).await {
                Ok(Some(leadership)) => client.work_as_leader(&library, &leadership, grace).await,
                _ => return,
            };

            if client.rng.chance(1, 2) {
                client.recorder.record(Event::Releasing { lock: ELECTION.to_owned(), token });
                let _ = candidate.leave().await;
            }
        });
    }
}

impl Client {
    /// Work that begins before a loss may take its whole grace. Returns the token.
    async fn work_as_leader(
        &mut self,
        library: &client::Client,
        leadership: &Leadership<'_>,
        grace: Duration,
    ) -> u64 {
        let (token, is_bound) = (leadership.token(), leadership.watches_pid());
        let end = now() + self.rng.between(1_000, 6_000).cast_signed() * MILLISECOND;
        loop {
            // The process can be paused at any point, so it reads the clock before it checks.
            let began = now();
            if leadership.loss().is_some() {
                return token;
            }

            let until = began + i64::try_from(grace.as_micros()).unwrap();
            let lock = ELECTION.to_owned();
            self.recorder.record(Event::Valid { lock, token, until, is_bound });

            // A turn does not end during an outage, in which the library must stop the work.
            let probe = || timeout(Duration::from_millis(300), library.get(ELECTION));
            if began >= end && matches!(probe().await, Ok(Ok(_))) {
                return token;
            }
            sleep(Duration::from_millis(40)).await;
        }
    }
}
