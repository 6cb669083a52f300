//! The rules of [`Bootstrap`] that the simulator does not reach: it has only voters with one
//! secret.

use quorumd_base::{Boot, Instant, NodeId, Rng, Span, WallMillis};
use quorumd_testkit::caught_by;

use super::*;
use crate::fixtures::member_state;
use crate::replica::Now;
use crate::wire::{FORMAT, FORMAT_MIN, Hello, HelloAnswer, HelloRefusal, LinkClass};

const WALL: WallMillis = WallMillis(1_767_225_700_000);

/// A blank node, and the time of its test.
struct Node(Bootstrap, Instant);

fn seed(name: &str, voter: bool) -> (String, Seed) {
    (name.to_owned(), Seed { address: format!("{name}:1"), voter })
}

fn seeds() -> Seeds {
    [seed("a", false), seed("b", true), seed("c", true), seed("d", true)].into()
}

/// Returns what the blank node with a name of one letter says.
fn blank(name: &str) -> Profile {
    let node = NodeId(name.as_bytes()[0].into());
    StartMode::New.blank_profile(&seeds(), |state| Profile::new(node, Boot(1), FORMAT, state))
}

fn consent(name: &str) -> Option<HelloAnswer> {
    Some(HelloAnswer::Blank { profile: blank(name) })
}

fn refused(refusal: HelloRefusal) -> Option<HelloAnswer> {
    Some(HelloAnswer::Refused(refusal))
}

impl Node {
    fn new(name: &str, mode: StartMode) -> Self {
        let (own, now) = (blank(name), Instant::ZERO);
        Self(Bootstrap::new(name.to_owned(), seeds(), mode, own, Rng::new(1), now), now)
    }

    fn now(&self) -> Now {
        Now { instant: self.1, wall: WALL }
    }

    /// Lets the node send hellos for longer than it listens. One without a response times out.
    fn greet(&mut self, respond: impl Fn(&str) -> Option<HelloAnswer>) -> Decision {
        let end = self.1 + LISTEN;
        while self.1 < end {
            self.1 = self.0.next_deadline();
            for greeting in self.0.greetings(self.now()) {
                let error = DialError { text: "timed out".to_owned(), is_other_ca: false };
                let response = respond(&greeting.name).ok_or(error);
                self.0.greeted(greeting, response);
            }
        }
        self.0.decide(self.now())
    }

    fn dialed(&mut self, name: &str, profile: Profile) {
        let (name, to_name, cluster_name) = (name.to_owned(), self.0.name.clone(), String::new());
        let class = LinkClass::Bootstrap;
        let hello =
            Hello { class, cluster_name, name, to_name, to_node: None, profile, overlap: None };
        self.0.respond(&hello, HelloAnswer::Blank { profile: blank("z") }, self.1);
    }

    fn phase(&self) -> String {
        self.0.phase(self.1).map(|phase| phase.sentence()).unwrap_or_default()
    }
}

fn created(decision: Decision) -> Genesis {
    let Decision::Create(genesis) = decision else { panic!("{decision:?}") };
    genesis
}

#[test]
fn the_first_new_voter_creates_the_cluster_once_all_members_have_responded_or_dialed() {
    let mut first = Node::new("b", StartMode::New);
    assert_eq!(first.greet(|name| consent(name).filter(|_| name != "d")), Decision::Wait);
    assert!(first.phase().ends_with("waiting for d"), "{}", first.phase());
    first.dialed("d", blank("d"));
    let genesis = created(first.0.decide(first.now()));
    assert_eq!((genesis.membership.voters().len(), genesis.membership.learners().len()), (3, 1));
    assert_eq!(genesis.revision, None);

    // The creator may die after it has told only one voter.
    let mut other = Node::new("c", StartMode::New);
    assert_eq!(other.greet(consent), Decision::Wait);
    let only_d = |name: &str| (name == "d").then(|| HelloAnswer::Genesis(genesis.clone()));
    assert_eq!(other.greet(only_d), Decision::Adopt(genesis));
}

#[test]
fn a_new_host_no_longer_counts_on_a_member_to_whose_request_it_has_consented() {
    let mut first = Node::new("b", StartMode::New);
    first.greet(|name| consent(name).filter(|_| name != "d"));

    let mut requester = Node::new("c", StartMode::Unknown);
    requester.0.request(Beginning::Backup, requester.1);
    first.dialed("c", requester.0.greetings(requester.now()).remove(0).own);
    first.dialed("d", blank("d"));
    assert_eq!(first.0.decide(first.now()), Decision::Wait);
}

#[test]
fn a_node_that_a_member_has_dialed_creates_nothing() {
    let mut first = Node::new("b", StartMode::New);
    first.dialed("x", Profile { state: member_state(), ..blank("x") });
    assert_eq!(first.greet(consent), Decision::Wait);
    assert!(first.phase().contains("add x and its address"), "{}", first.phase());
}

#[test]
fn a_hung_voter_delays_no_hello_to_the_others() {
    let mut node = Node::new("c", StartMode::Unknown);
    let first = node.0.greetings(node.now());
    let responsive = first.into_iter().find(|greeting| greeting.name == "d").unwrap();
    node.0.greeted(responsive, Ok(HelloAnswer::Refused(HelloRefusal::Unknown)));
    assert!(node.phase().ends_with("quorumctl members add c=c:1"), "{}", node.phase());

    node.1 = node.0.next_deadline();
    let names = Vec::from_iter(node.0.greetings(node.now()).into_iter().map(|it| it.name));
    assert_eq!(names, ["d"]);
}

#[test]
fn a_refusal_ends_a_first_boot_unless_a_cluster_may_add_the_node() {
    let differs = || refused(HelloRefusal::ListedMembersDiffer);
    let decision = Node::new("b", StartMode::New).greet(|_| differs());
    assert!(matches!(decision, Decision::GiveUp { .. }), "{decision:?}");

    let mut wiped = Node::new("b", StartMode::New);
    let one_member = |name: &str| match name {
        "d" => refused(HelloRefusal::Incarnation),
        _ => differs(),
    };
    assert_eq!(wiped.greet(one_member), Decision::Wait);
    assert!(wiped.phase().ends_with("quorumctl members replace b b:1"), "{}", wiped.phase());
}

#[test]
fn a_cluster_begins_in_the_newest_format_that_all_members_can_read_but_in_no_old_one() {
    for (format, expected) in
        [(FORMAT_MIN - 1, None), (FORMAT_MIN, Some(8)), (FORMAT, Some(FORMAT))]
    {
        let decision = Node::new("b", StartMode::New).greet(|name| match name {
            "a" => Some(HelloAnswer::Blank { profile: Profile { format, ..blank("a") } }),
            _ => consent(name),
        });
        let found = (decision != Decision::Wait).then(|| created(decision).first_state().format());
        assert_eq!(found, expected, "a reads format {format}");
    }
}

#[test]
fn the_revisions_of_a_declared_cluster_begin_at_the_clock() {
    let genesis = created(Node::new("b", StartMode::Auto).greet(consent));
    assert_eq!(genesis.first_state().revision().get(), 100_000_000);
}

caught_by!(ConsentOutlastsPause, consents_end_with_a_pause_of_the_process());

fn consents_end_with_a_pause_of_the_process() {
    let mut node = Node::new("b", StartMode::Auto);
    node.greet(|_| None);
    node.1 = node.0.next_deadline();
    let greetings = node.0.greetings(node.now());

    // The responses have waited in their sockets, while the other voters may have got their data.
    node.1 += Span::from_secs(60);
    for greeting in greetings {
        let response = consent(&greeting.name).unwrap();
        node.0.greeted(greeting, Ok(response));
    }
    assert_eq!(node.0.decide(node.now()), Decision::Wait);
    created(node.greet(consent));
}

#[test]
fn a_paused_node_has_not_listened() {
    let mut node = Node::new("b", StartMode::Auto);
    node.1 += LISTEN.times(2);
    for greeting in node.0.greetings(node.now()) {
        let response = consent(&greeting.name).unwrap();
        node.0.greeted(greeting, Ok(response));
    }
    assert_eq!(node.0.decide(node.now()), Decision::Wait);
    created(node.greet(consent));
}

#[test]
fn a_member_may_list_no_voter() {
    let (seeds, own) = ([seed("a", false)].into(), Profile { state: member_state(), ..blank("a") });
    let (mode, now) = (StartMode::Unknown, Instant::ZERO);
    let mut member = Bootstrap::new("a".to_owned(), seeds, mode, own, Rng::new(1), now);
    assert!(member.greetings(Now { instant: now, wall: WALL }).is_empty());
}

#[test]
fn a_copied_data_directory_is_refused() {
    let copied = |name: &str| consent(if name == "d" { "c" } else { name });
    let mut node = Node::new("b", StartMode::New);
    assert!(matches!(node.greet(copied), Decision::GiveUp { .. }));

    let mut node = Node::new("b", StartMode::Never);
    node.0.request(Beginning::Empty, node.1);
    assert_eq!(node.greet(copied), Decision::Refuse(BootstrapRefusal::Copied));
}

#[test]
fn listed_members_must_consent_to_a_request_and_former_ones_may_object() {
    let old = Some(HelloAnswer::Blank { profile: Profile { format: FORMAT_MIN, ..blank("c") } });
    for (listed, former, expected) in [
        (consent("c"), None, "Create"),
        (consent("c"), refused(HelloRefusal::ListedMembersDiffer), "Create"),
        (consent("c"), refused(HelloRefusal::Incarnation), "HasData(\"f\")"),
        (consent("c"), refused(HelloRefusal::NotReady), "waiting for f"),
        (old, None, "c (it runs an older version)"),
        (None, consent("f"), "waiting for c"),
        (refused(HelloRefusal::Unknown), None, "HasData(\"c\")"),
    ] {
        let mut node =
            Node::new("d", StartMode::FormerMember { members: [seed("f", true)].into() });
        node.0.request(Beginning::Empty, node.1);
        let outcome = match node.greet(|name| match name {
            "c" => listed.clone(),
            "f" => former.clone(),
            _ => consent(name),
        }) {
            Decision::Wait => node.0.missing_for_request(),
            decision => format!("{decision:?}"),
        };
        assert!(outcome.contains(expected), "{outcome}");
    }
}

#[test]
fn a_stranger_ends_a_request_and_a_learner_takes_none() {
    let ip = [10, 0, 0, 9].into();
    let mut voter = Node::new("b", StartMode::Never);
    voter.0.request(Beginning::Backup, voter.1);
    assert!(voter.0.missing_for_request().ends_with("d (it has not responded yet)"));
    voter.0.stranger_dialed(ip, voter.1);
    assert_eq!(voter.greet(consent), Decision::Refuse(BootstrapRefusal::Stranger(ip)));

    let mut learner = Node::new("a", StartMode::Unknown);
    learner.0.request(Beginning::Empty, learner.1);
    assert_eq!(learner.greet(consent), Decision::Refuse(BootstrapRefusal::NoVoter));
}
