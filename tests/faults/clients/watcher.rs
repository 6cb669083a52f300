//! Watches the registers, and resumes after each broken connection as the manual describes.

use serde_json::Value;

use super::registers::PREFIX;
use super::{Client, messages};
use crate::history::{Change, Event};
use crate::support::http::Stream;

pub fn watch(mut client: Client) {
    // The last revision that was delivered, and its epoch.
    let mut position: Option<(u64, u64)> = None;
    loop {
        client.pause(300);
        let resume = position.map(|(last, epoch)| format!("&from={}&epoch={epoch}", last + 1));
        let line = format!("GET /v1/watch?prefix={PREFIX}{}", resume.unwrap_or_default());
        let Ok(stream) = Stream::try_open(&client.socket, &line, &[], b"") else { continue };
        if stream.status == 410 {
            position = None;
            client.recorder.record(Event::WatchCompacted);
        }
        for message in messages(&stream) {
            let revision = || message["revision"].as_u64().unwrap();
            match (message["type"].as_str(), &mut position) {
                (Some("synced"), None) => {
                    position = Some((revision(), message["epoch"].as_u64().unwrap()));
                    client.recorder.record(Event::WatchBegan { after: revision() });
                }
                (Some("changes" | "progress" | "synced"), Some((last, _))) => {
                    *last = revision();
                    let changes = changes(&message);
                    client.recorder.record(Event::Watched { revision: revision(), changes });
                }
                _ if message["code"] == "compacted" => {
                    position = None;
                    client.recorder.record(Event::WatchCompacted);
                }
                _ => {}
            }
        }
    }
}

fn changes(message: &Value) -> Vec<Change> {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let events = message["events"].as_array().into_iter().flatten();
    events.map(|event| (text(&event["key"]).unwrap(), text(&event["value"]))).collect()
}
