//! Remembers recent events, so that frequent ones do not displace rare ones.

use std::collections::VecDeque;
use std::time::Instant;

use quorumd_client::{WatchEvent, WatchEventKind};
use serde::Serialize;

use super::overview::{PREVIEW_CHARS_MAX, age, preview};
use super::own_records::describe;

/// Maximum number of events of one topic.
const OF_TOPIC_MAX: usize = 50;

/// The views have a list for each topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    Members,
    Queues,
    Keys,
}

impl Topic {
    /// Returns the maximum number of events of one member, queue or key.
    fn of_subject_max(self) -> usize {
        match self {
            Self::Members => 10,
            Self::Queues => 4,
            Self::Keys => 1,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct EventRow {
    pub topic: Topic,
    /// Time since the event, such as `12s`.
    pub age: String,
    /// The thing that has changed, such as `lock deploy`.
    pub subject: String,
    pub text: String,
    /// Replaces `text` while values are hidden.
    pub text_without_value: String,
}

struct Event {
    topic: Topic,
    at: Instant,
    subject: String,
    text: String,
    text_without_value: String,
}

/// The recent events. The newest one is the first.
#[derive(Default)]
pub struct Events(VecDeque<Event>);

impl Events {
    /// Remembers changes of keys.
    pub fn record_changes(&mut self, changes: &[WatchEvent], now: Instant) {
        // Only the last changes of a large transaction would be shown.
        for change in &changes[changes.len().saturating_sub(OF_TOPIC_MAX)..] {
            let key = &change.record.key;
            let value = change.record.value.as_deref().unwrap_or_default();
            let subject = format!("key {}", preview(key, PREVIEW_CHARS_MAX));

            match (change.kind, describe(key, value)) {
                (WatchEventKind::Delete, _) => self.record(Topic::Keys, subject, "deleted", now),
                (WatchEventKind::Put, Some(sentence)) => {
                    self.record(Topic::Keys, sentence.subject, sentence.predicate, now);
                }
                (WatchEventKind::Put, None) => self.remember(Event {
                    topic: Topic::Keys,
                    at: now,
                    subject,
                    text: format!("= {}", preview(value, PREVIEW_CHARS_MAX)),
                    text_without_value: "changed".to_owned(),
                }),
            }
        }
    }

    /// Remembers an event whose text contains no value.
    pub fn record(&mut self, topic: Topic, subject: String, text: impl Into<String>, at: Instant) {
        let text = text.into();
        self.remember(Event { topic, at, subject, text_without_value: text.clone(), text });
    }

    fn remember(&mut self, event: Event) {
        let topic = event.topic;
        self.make_room(topic.of_subject_max(), |it| {
            it.topic == topic && it.subject == event.subject
        });
        self.make_room(OF_TOPIC_MAX, |it| it.topic == topic);
        self.0.push_front(event);
    }

    /// Forgets the oldest event of a group that has reached its limit.
    fn make_room(&mut self, limit: usize, is_in_group: impl Fn(&Event) -> bool) {
        let oldest = self.0.iter().enumerate().filter(|(_, it)| is_in_group(it)).nth(limit - 1);
        if let Some((position, _)) = oldest {
            self.0.remove(position);
        }
    }

    pub fn rows(&self, now: Instant) -> Vec<EventRow> {
        let row = |event: &Event| EventRow {
            topic: event.topic,
            age: age(now.saturating_duration_since(event.at)),
            subject: event.subject.clone(),
            text: event.text.clone(),
            text_without_value: event.text_without_value.clone(),
        };
        self.0.iter().map(row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_events_displace_only_their_own_kind() {
        let (mut events, now) = (Events::default(), Instant::now());
        events.record(Topic::Members, "node n2".to_owned(), "connection lost", now);
        events.record(Topic::Queues, "lock deploy".to_owned(), "free", now);
        for number in 0..200 {
            events.record(Topic::Queues, "lock busy".to_owned(), "free", now);
            events.record(Topic::Keys, format!("key {number}"), "deleted", now);
            events.record(Topic::Keys, "key busy".to_owned(), number.to_string(), now);
        }

        let rows = events.rows(now);
        let count = |subject: &str| rows.iter().filter(|row| row.subject == subject).count();
        assert_eq!(["node n2", "lock deploy", "lock busy", "key busy"].map(count), [1, 1, 4, 1]);
        assert_eq!(rows[0].text, "199");
        assert_eq!(rows.iter().filter(|row| row.topic == Topic::Keys).count(), OF_TOPIC_MAX);
    }
}
