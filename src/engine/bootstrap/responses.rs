//! [`Responses`]: the hellos that a blank node sends, and the latest response from each address.
//!
//! Each address is dialed again after its own attempt has ended, so a host that is gone delays no
//! other. While the process runs, a response is therefore at most one pause and one timeout old.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Instant, Span};

use crate::wire::{HelloAnswer, HelloRefusal, Profile};

/// The pauses between two hellos to one address. They grow while nothing changes.
const PAUSE_MIN: Span = Span::from_millis(50);
const PAUSE_MAX: Span = Span::from_secs(1);

/// A hello to send. Its outcome goes to [`Bootstrap::greeted`](super::Bootstrap::greeted).
#[derive(Clone, Debug)]
pub struct Greeting {
    /// The name of the node that should respond.
    pub name: String,
    /// Where to dial it.
    pub address: String,
    /// What this node says about itself.
    pub own: Profile,
    sent: Sent,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    at: Instant,
    generation: u64,
}

/// Why a hello has got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DialError {
    /// The explanation for operators.
    pub text: String,
    /// True if the other node has a certificate of another CA.
    pub is_other_ca: bool,
}

pub(super) type Response = Result<HelloAnswer, DialError>;

#[derive(Debug, Default)]
struct Contact {
    is_dialed: bool,
    /// The last response, and when its hello was sent.
    last: Option<(Response, Sent)>,
}

#[derive(Debug)]
pub(super) struct Responses {
    /// By name and address. A name can have two addresses, of which either may be outdated.
    contacts: BTreeMap<(String, String), Contact>,
    /// Counts the events after which earlier responses are no consent.
    generation: u64,
    pub(super) next_hellos: Instant,
    pause: Span,
}

impl Responses {
    pub(super) fn new(now: Instant) -> Self {
        Self { contacts: BTreeMap::new(), generation: 0, next_hellos: now, pause: PAUSE_MIN }
    }

    /// Sets the names and addresses to dial.
    pub(super) fn set_contacts(&mut self, wanted: BTreeSet<(String, String)>) {
        self.contacts.retain(|contact, state| state.is_dialed || wanted.contains(contact));
        for contact in wanted {
            self.contacts.entry(contact).or_default();
        }
    }

    /// Sends the next hellos at `time` at the latest, and those after them soon.
    pub(super) fn hurry(&mut self, time: Instant) {
        self.next_hellos = self.next_hellos.min(time);
        self.pause = PAUSE_MIN;
    }

    /// Lets only the responses to later hellos count as [`current`](Self::current).
    pub(super) fn discard_consents(&mut self) {
        self.generation += 1;
    }

    pub(super) fn greet(&mut self, own: &Profile, now: Instant) -> Vec<Greeting> {
        self.next_hellos = now + self.pause;
        self.pause = self.pause.times(2).min(PAUSE_MAX);

        let sent = Sent { at: now, generation: self.generation };
        let mut greetings = Vec::new();
        for ((name, address), contact) in &mut self.contacts {
            if !std::mem::replace(&mut contact.is_dialed, true) {
                let (name, address, own) = (name.clone(), address.clone(), own.clone());
                greetings.push(Greeting { name, address, own, sent });
            }
        }
        greetings
    }

    pub(super) fn record(&mut self, greeting: Greeting, response: Response) {
        let contact = Contact { is_dialed: false, last: Some((response, greeting.sent)) };
        self.contacts.insert((greeting.name, greeting.address), contact);
    }

    /// Returns the latest responses, with the names of their senders.
    pub(super) fn latest(&self) -> impl Iterator<Item = (&str, &Response)> {
        let all = self.contacts.iter();
        all.filter_map(|((name, _), contact)| Some((name.as_str(), &contact.last.as_ref()?.0)))
    }

    /// Returns each contact, with its response to a hello that was sent at `since` or later, and
    /// after consents were last discarded.
    pub(super) fn current(
        &self,
        since: Instant,
    ) -> impl Iterator<Item = (&str, Option<&Response>)> {
        let counts = move |sent: &Sent| sent.generation == self.generation && sent.at >= since;
        self.contacts.iter().map(move |((name, _), contact)| {
            let last = contact.last.as_ref().filter(|(_, sent)| counts(sent));
            (name.as_str(), last.map(|(response, _)| response))
        })
    }

    /// Returns true if an attempt has ended for each contact.
    pub(super) fn is_complete(&self) -> bool {
        self.contacts.values().all(|contact| contact.last.is_some())
    }

    /// Returns the latest refusals, with the names of their senders.
    pub(super) fn refusals(&self) -> impl Iterator<Item = (&str, HelloRefusal)> {
        self.latest().filter_map(|(name, response)| match response {
            Ok(HelloAnswer::Refused(refusal)) => Some((name, *refusal)),
            _ => None,
        })
    }

    /// Returns a member whose cluster lacks this node, and whether it has another of this name.
    pub(super) fn unlisted_by(&self) -> Option<(bool, &str)> {
        let unlisted = self.refusals().filter_map(|(name, refusal)| match refusal {
            HelloRefusal::Incarnation => Some((true, name)),
            HelloRefusal::Removed | HelloRefusal::Unknown => Some((false, name)),
            _ => None,
        });
        // A member that lags may not know the member of this name yet.
        unlisted.max()
    }
}
