//! Forwards the requests for timed locks, and tells a member when their grants are over.
//! `replica/leases/agents/lock.rs` and `replica/leases/timed/remote.rs` make the decisions.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body_util::Either;
use quorumd_base::{Instant, Span, Token, limits, lock};
use quorumd_client::messages::TimedLockAnswer;
use quorumd_engine::replica::{
    AgentGrant, AgentLock, GivenUp, LockDuty, Moment, SignOfLife, Worker,
};
use quorumd_support::os::{random_bytes, random_u64};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Grants;
use super::forward::{Call, IDEMPOTENCY_KEY, Reply, granted, replace_json};
use super::losses;
use super::uplink::Uplink;
use crate::host::Caller;
use crate::node::Clock;
use crate::sidecar::http::params::Params;
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::inherited::this_sidecar;
use crate::sidecar::key_scope::KeyScope;
use crate::sidecar::protocol::{
    ALIVE_EVERY, ALIVE_PATH, CLOCKS_HEADER, GENERATION_HEADER, GIVEN_UP_HEADER, GONE_HEADER,
    GRANT_HEADER, GRANTS_PATH, LEEWAY_HEADER, OWNER_HEADER, Owner, OwnerEnd, read_header,
    write_header,
};
use crate::sidecar::workers::{NamedPid, Workers};

/// A waiter queues again only if it has waited this long. A quicker refusal would just recur.
const WAITED_MIN: Span = Span::from_secs(1);
const TOO_SHORT: &str = "the lock was granted, but not for all its time";

/// The timed locks of this agent's callers.
pub(super) struct Locks {
    table: Mutex<Table>,
    uplink: Arc<Uplink>,
}

/// The name of a lock, as it is in a path, and a caller's own idempotency key.
type Attempt = (String, HeaderValue);

/// That by which a later request finds the same lock.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Reference {
    Attempt(Attempt),
    Token(Token),
}

/// Each number in `by_token` and `by_attempt` is that of a record with this token or attempt.
#[derive(Default)]
struct Table {
    by_number: HashMap<u64, Record>,
    by_token: HashMap<Token, u64>,
    by_attempt: HashMap<Attempt, u64>,
    /// The reports and releases that no member has confirmed yet, with their numbers.
    owed: HashMap<Reference, (u64, Call)>,
    last_sign_of_life: Instant,
}

#[derive(Default)]
struct Record {
    lock: AgentLock,
    /// The name of the lock, as it is in a path.
    name: String,
    attempt: Option<Attempt>,
    /// Wakes the task that reports the end.
    changed: Arc<Notify>,
}

/// A request for a timed lock, until it is answered or its caller disconnects.
struct OpenRequest<'a> {
    locks: &'a Locks,
    number: u64,
    pid: &'a NamedPid,
    arrived: Moment,
}

/// What a member has responded.
enum Verdict {
    /// The time counts from the arrival of the caller's request.
    Granted {
        answer: TimedLockAnswer,
        is_short: bool,
    },
    /// The lock of this token or idempotency key has ended.
    Gone,
    Refused,
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        self.update(|record| {
            record.lock.finish();
            record.changed.notify_one();
        });
    }
}

/// `POST /v1/locks/{name}` with `for`, and `DELETE` of a lock or an election
pub(super) async fn respond(
    grants: &Grants,
    workers: &Arc<Workers>,
    caller: &Caller,
    name: &str,
    mut call: Call,
) -> Result<Reply, ApiError> {
    let locks = &grants.locks;
    let token = Params::parse(call.param("token"), &["token"])?.number("token")?.map(Token);
    if call.method == Method::DELETE {
        let take_over = || token.into_iter().for_each(|it| locks.take_over(name, it, &call));
        let reply = locks.uplink.forward_release(&call, take_over).await?;
        if let Some(token) = token.filter(|_| reply.status().is_success()) {
            locks.released(token);
            grants.watched_locks.forget_token(token);
        }
        return Ok(reply);
    }

    let params = Params::parse(call.param("pid"), &["pid"])?;
    let pid = &workers.named_by(caller, &params)?;
    KeyScope::of_pid(pid.process(), caller, &params).narrow_header(&mut call.headers)?;
    call.set_param("pid", None);
    call.name_process(pid.or_caller(caller));
    let key = call.headers.get(IDEMPOTENCY_KEY).filter(|_| token.is_none());
    let attempt = key.map(|key| (name.to_owned(), key.clone()));
    let (number, owed) = locks.begin(name, token, attempt);
    let request = OpenRequest { locks, number, pid, arrived: call.arrived };

    // If the request overtook this report, neither of the two numbers could end the lock.
    if let Some(report) = owed
        && locks.uplink.decision(&report).await.is_none()
    {
        return Err(ApiError::outcome_unknown("no member has settled the earlier request yet"));
    }

    let (mut reply, verdict) = if call.is_timed_waiter() {
        tokio::select! {
            result = request.wait(call) => result?,
            never = locks.show_life() => match never {},
        }
    } else {
        request.acquire(&call).await?
    };
    if let Some(token) = token.filter(|_| reply.status() == StatusCode::NOT_FOUND) {
        losses::lock_has_ended(&locks.uplink, name, token.get());
    }
    let Verdict::Granted { mut answer, .. } = verdict else { return Ok(reply) };
    let until = Span::from_millis(answer.until_ms);
    if Clock.moment().since(request.arrived) >= until {
        return Err(ApiError::outcome_unknown(
            "the lock was granted, but its time is over already",
        ));
    }
    request.update(|record| record.lock.pass_on(pid.worker(), request.arrived.after(until)));
    pid.check_alive(grants)?;

    (answer.watches_pid, answer.pid_ignored) = pid.fields();
    replace_json(&mut reply, &answer);
    Ok(reply)
}

impl OpenRequest<'_> {
    /// Serves a waiter, which queues again if it has lost its entry while the agent was cut off.
    async fn wait(&self, mut call: Call) -> Result<(Reply, Verdict), ApiError> {
        let has_callers_key = call.headers.contains_key(IDEMPOTENCY_KEY);
        loop {
            // With a key, the next member finds the entry, or a grant whose response was lost.
            if !call.headers.contains_key(IDEMPOTENCY_KEY) {
                let key = u128::from_be_bytes(random_bytes());
                write_header(&mut call.headers, IDEMPOTENCY_KEY, &key);
            }
            let (reply, verdict) = self.acquire(&call).await?;

            let now = Clock.moment();
            let has_waited = call.is_timed_waiter() && now.since(call.arrived) >= WAITED_MIN;
            match verdict {
                Verdict::Gone if has_waited && !has_callers_key => {
                    call.headers.remove(IDEMPOTENCY_KEY);
                }
                Verdict::Gone if !has_callers_key => {
                    return Err(ApiError::unavailable(
                        "the queue entry has ended: send the request again",
                    ));
                }
                _ if has_waited && reply.status() == StatusCode::SERVICE_UNAVAILABLE => {}
                _ => return Ok((reply, verdict)),
            }
            call = Call { arrived: now, ..call.repeated()? };
        }
    }

    /// Sends a request, and extends the lock if the member has granted only a part of its time.
    async fn acquire(&self, call: &Call) -> Result<(Reply, Verdict), ApiError> {
        let may_be_offer =
            call.param("token").is_none() && call.headers.contains_key(IDEMPOTENCY_KEY);
        let (reply, mut answer) = match self.send(call).await? {
            (reply, Verdict::Granted { answer, is_short: true }) if may_be_offer => (reply, answer),
            other => return Ok(other),
        };

        let length = call.duration("for")?.unwrap_or_default();
        let mut extension = Call {
            headers: HeaderMap::new(),
            body: Bytes::new(),
            arrived: Clock.moment(),
            ..call.clone()
        };
        extension.set_param("wait", None);
        extension.set_param("token", Some(answer.token.to_string()));
        match self.send(&extension).await {
            Ok((_, Verdict::Granted { answer: longer, .. })) => {
                // The extension also covers the margins of the first grant. If the caller got
                // those too, the lease could expire before this agent ends the lock.
                let wanted = Clock.moment().since(self.arrived) + length;
                answer.until_ms = answer.until_ms.max(longer.until_ms.min(wanted.as_millis()));
            }
            Ok((refusal, _)) if refusal.status() == StatusCode::NOT_FOUND => {
                self.locks.released(Token(answer.token));
                let reply = ApiError::outcome_unknown(TOO_SHORT).with_applied().into_response();
                return Ok((reply.map(Either::Left), Verdict::Gone));
            }
            _ => return Err(ApiError::outcome_unknown(TOO_SHORT)),
        }
        Ok((reply, Verdict::Granted { answer, is_short: false }))
    }

    async fn send(&self, call: &Call) -> Result<(Reply, Verdict), ApiError> {
        let sending = |headers: &mut HeaderMap, now: Moment| {
            let (number, deadline) = (Some(self.number), Some(now.into()));
            write_header(headers, OWNER_HEADER, &Owner { number, deadline, ..self.pid.owner() });
            write_header(headers, GRANT_HEADER, &self.number);
            write_header(headers, LEEWAY_HEADER, &true);
            self.update(|record| record.lock.sending());
        };
        let (mut reply, sent) = self.locks.uplink.forward_with(call, sending).await?;
        if !reply.status().is_success() {
            if reply.status() != StatusCode::GATEWAY_TIMEOUT {
                self.update(|record| record.lock.refused());
            }
            let is_gone = reply.headers_mut().remove(GONE_HEADER).is_some();
            return Ok((reply, if is_gone { Verdict::Gone } else { Verdict::Refused }));
        }

        let mut answer: TimedLockAnswer = granted(&reply)
            .ok_or_else(|| ApiError::outcome_unknown("the member's response cannot be read"))?;
        let generation = read_header(reply.headers(), GENERATION_HEADER);
        let leeway = read_header(reply.headers(), LEEWAY_HEADER).unwrap_or_default();
        reply.headers_mut().remove(GENERATION_HEADER);
        reply.headers_mut().remove(LEEWAY_HEADER);

        self.update(|record| record.lock.received(Token(answer.token), generation));
        lock(&self.locks.table).by_token.insert(Token(answer.token), self.number);

        let granted = sent.since(self.arrived) + Span::from_millis(answer.until_ms);
        let elapsed = Clock.moment().since(self.arrived);
        let length = call.duration("for")?.unwrap_or_default();
        let AgentGrant { until, is_short } = AgentGrant::new(granted, leeway, elapsed, length);
        answer.until_ms = until.as_millis();
        Ok((reply, Verdict::Granted { answer, is_short }))
    }

    fn update(&self, change: impl FnOnce(&mut Record)) {
        let mut table = lock(&self.locks.table);
        change(table.by_number.get_mut(&self.number).expect("an open request keeps its record"));
    }
}

impl Locks {
    pub(super) fn new(uplink: Arc<Uplink>) -> Arc<Self> {
        Arc::new(Self { table: Mutex::default(), uplink })
    }

    pub(super) fn worker_exited(&self, worker: Worker) {
        for record in
            lock(&self.table).by_number.values_mut().filter(|it| it.lock.depends_on(worker))
        {
            record.lock.worker_exited(worker);
            record.changed.notify_one();
        }
    }

    pub(super) fn depends_on(&self, worker: Worker) -> bool {
        lock(&self.table).by_number.values().any(|record| record.lock.depends_on(worker))
    }

    pub(super) fn has_holder(&self) -> bool {
        !lock(&self.table).by_token.is_empty()
    }

    /// Counts a request among the open ones of its lock. Returns the lock's number, and the report
    /// that is still owed for an earlier number of that lock.
    fn begin(
        self: &Arc<Self>,
        name: &str,
        token: Option<Token>,
        attempt: Option<Attempt>,
    ) -> (u64, Option<Call>) {
        let Table { by_number, by_token, by_attempt, owed, .. } = &mut *lock(&self.table);
        let reference = attempt.clone().map(Reference::Attempt).or(token.map(Reference::Token));
        let owed = reference.and_then(|it| owed.get(&it)).map(|(_, report)| report.clone());
        let number = match &attempt {
            Some(attempt) => *by_attempt.entry(attempt.clone()).or_insert_with(random_u64),
            None => token.and_then(|it| by_token.get(&it).copied()).unwrap_or_else(random_u64),
        };
        let record = by_number.entry(number).or_insert_with(|| {
            let record = Record { name: name.to_owned(), attempt, ..Record::default() };
            tokio::spawn(self.clone().attend(number, record.changed.clone()));
            record
        });
        record.lock.begin();
        (number, owed)
    }

    fn released(&self, token: Token) {
        let Table { by_number, by_token, .. } = &mut *lock(&self.table);
        if let Some(record) = by_token.remove(&token).and_then(|it| by_number.get_mut(&it)) {
            record.lock.released(token);
            record.changed.notify_one();
        }
    }

    /// Keeps the member from taking the waiters of this host for dead, and tells it how long they
    /// have waited. One request serves them all.
    async fn show_life(&self) -> Infallible {
        loop {
            sleep(ALIVE_EVERY).await;
            let now = Clock.moment();
            let last = &mut lock(&self.table).last_sign_of_life;
            if now.instant.since(*last).as_duration() >= ALIVE_EVERY / 2 {
                *last = now.instant;
                let mut call = Call { method: Method::GET, ..Call::delete(ALIVE_PATH.to_owned()) };
                let sign = SignOfLife { sidecar: this_sidecar(), now: now.into() };
                write_header(&mut call.headers, CLOCKS_HEADER, &sign);
                let uplink = self.uplink.clone();
                tokio::spawn(async move { drop(uplink.forward(&call).await) });
            }
        }
    }

    /// Runs as long as a lock has this number.
    async fn attend(self: Arc<Self>, number: u64, changed: Arc<Notify>) {
        while let Some(pause) = self.do_duty(number) {
            let _ = timeout(pause.as_duration(), changed.notified()).await;
        }
    }

    /// Returns when to look again, or `None` if the number was given up.
    fn do_duty(self: &Arc<Self>, number: u64) -> Option<Span> {
        let mut table = lock(&self.table);
        let given_up = match table.by_number.get(&number)?.lock.duty(number, Clock.moment()) {
            LockDuty::Stay(pause) => return Some(pause.unwrap_or(limits::TIMED_WAIT_MAX)),
            LockDuty::Forget => None,
            LockDuty::Report(given_up) => Some(given_up),
        };
        let record = table.remove(number)?;
        let report = record.report(given_up?);
        let delivery = self.deliver(&mut table, number, record.references().collect(), report);
        self.uplink.owe(async { _ = delivery.await });
        None
    }

    /// Delivers the release of a caller that has not learned its result.
    fn take_over(self: &Arc<Self>, name: &str, token: Token, release: &Call) {
        let mut table = lock(&self.table);
        let Some(&number) = table.by_token.get(&token) else { return };
        let record = &table.by_number[&number];
        if record.name != name || table.owed.contains_key(&Reference::Token(token)) {
            return;
        }
        let references = record.references().collect();
        let delivery = self.deliver(&mut table, number, references, release.clone());
        let locks = self.clone();
        self.uplink.owe(async move {
            if delivery.await {
                locks.released(token);
            }
        });
    }

    /// Sends the end of a lock until it is decided. No request under `references` overtakes it.
    /// Returns true if the lock has ended. An earlier attempt may have ended it.
    fn deliver(
        self: &Arc<Self>,
        table: &mut Table,
        number: u64,
        references: Vec<Reference>,
        end: Call,
    ) -> impl Future<Output = bool> + use<> {
        table.owed.extend(references.iter().map(|it| (it.clone(), (number, end.clone()))));
        let locks = self.clone();
        async move {
            let status = locks.uplink.clone().release(end.clone(), limits::TTL_MAX).await;
            // The agent's own report may have replaced a caller's release.
            let is_this = |(of, call): &(u64, Call)| *of == number && call.path == end.path;
            let owed = &mut lock(&locks.table).owed;
            for reference in references {
                if owed.get(&reference).is_some_and(is_this) {
                    owed.remove(&reference);
                }
            }
            status.is_some_and(|it| it.is_success() || it == StatusCode::NOT_FOUND)
        }
    }
}

impl Table {
    fn remove(&mut self, number: u64) -> Option<Record> {
        let record = self.by_number.remove(&number)?;
        for token in record.lock.tokens() {
            if self.by_token.get(&token) == Some(&number) {
                self.by_token.remove(&token);
            }
        }
        if let Some(attempt) = &record.attempt {
            self.by_attempt.remove(attempt);
        }
        Some(record)
    }
}

impl Record {
    fn references(&self) -> impl Iterator<Item = Reference> {
        self.lock.tokens().map(Reference::Token).chain(self.attempt.clone().map(Reference::Attempt))
    }

    fn report(&self, given_up: GivenUp) -> Call {
        let mut call = Call::delete(format!("{GRANTS_PATH}/{}", self.name));
        write_header(&mut call.headers, GIVEN_UP_HEADER, &given_up);
        write_header(&mut call.headers, GRANT_HEADER, &given_up.number);
        call.set_param("exited", Some((given_up.reason == OwnerEnd::Exited).to_string()));
        if let Some((token, generation)) = self.lock.last_grant() {
            call.set_param("token", Some(token.get().to_string()));
            call.set_param("generation", generation.map(|it| it.to_string()));
        }
        call
    }
}
