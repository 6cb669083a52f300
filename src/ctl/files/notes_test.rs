//! The notes of every released version open whole, and become private.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::options::{EntryOptions, OnConflict, OnVanish, PublishOptions};
use super::publish_start::open_note;
use super::published_directory::PublishedDirectory;
use super::state_file::{StateDirectory, StateFile};

/// A publisher's note in each form that a release has written: in the first one, with the epoch and
/// earlier contents, and with the corrections of other clients.
const RELEASED_NOTES: [&str; 3] = [
    r#"{"cluster":"1f","prefix":"in/","directory":[1,2],
        "files":{"a":{"hash":"x","revision":5,"next":"y"}}}"#,
    r#"{"cluster":"1f","epoch":7,"prefix":"in/","directory":[1,2],
        "files":{"a":{"hash":"x","revision":5}},"earlier":{"a":{"hashes":["w"],"revision":4}}}"#,
    r#"{"cluster":"1f","epoch":7,"prefix":"in/","directory":[1,2],
        "files":{"a":{"hash":"x","revision":5}},
        "earlier":{"a":{"hashes":["w"],"revision":4,"theirs":["w"],"deleted":"x"}}}"#,
];

/// A state directory, beside a published directory with the file `a`.
struct Host(tempfile::TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        for directory in ["state", "drop"] {
            fs::create_dir(host.path(directory)).unwrap();
        }
        fs::write(host.path("drop/a"), "1").unwrap();
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn file(&self, name: &str) -> StateFile {
        let entry = EntryOptions::Publish(PublishOptions {
            directory: self.path("drop"),
            prefix: "in/".to_owned(),
            on_conflict: OnConflict::default(),
            on_vanish: OnVanish::default(),
        });
        StateDirectory::open(&self.path("state"), &self.path("files.yaml")).file(name, &entry)
    }

    /// Starts the entry `name`, and returns what is then in its state file.
    fn start(&self, name: &str) -> Result<Value, String> {
        let directory = PublishedDirectory::list(&self.path("drop"))?;
        open_note(&self.file(name), &directory, "in/")?;
        Ok(read(&self.file(name).path()))
    }
}

fn read(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

#[test]
fn a_released_note_is_taken_over_whole_under_its_own_or_a_new_name() {
    for text in RELEASED_NOTES {
        for name in ["publish.drop", "publish.renamed"] {
            for path in [StateFile::path, |file: &StateFile| file.path_beside("in/")] {
                let host = Host::new();
                let path = path(&host.file("publish.drop"));
                fs::write(&path, text).unwrap();
                let before = read(&path);

                let after = host.start(name).unwrap();
                for (field, value) in before.as_object().unwrap() {
                    assert_eq!(after[field], *value, "{field} of {text}");
                }
                assert_eq!(after["owner"]["configuration"], json!(host.path("files.yaml")));
                assert_eq!(fs::read_dir(host.path("state")).unwrap().count(), 1);
            }
        }
    }
}

#[test]
fn a_released_note_of_another_directory_is_left_to_its_publisher() {
    let host = Host::new();
    let path = host.file("publish.drop").path();
    fs::write(&path, RELEASED_NOTES[2]).unwrap();
    fs::rename(host.path("drop/a"), host.path("drop/b")).unwrap();

    assert!(host.start("publish.drop").unwrap_err().contains("none of the published files"));
    assert_eq!(host.start("publish.other").unwrap()["files"], json!({}));
    assert_eq!(fs::read_to_string(path).unwrap(), RELEASED_NOTES[2]);
}

#[test]
fn a_waiting_note_is_not_missed_while_its_directory_is_unmounted() {
    let host = Host::new();
    fs::write(host.file("publish.drop").path_beside("in/"), RELEASED_NOTES[2]).unwrap();
    fs::rename(host.path("drop/a"), host.path("drop/NOT_MOUNTED")).unwrap();
    assert!(host.start("publish.renamed").unwrap_err().contains("none of the published files"));

    fs::rename(host.path("drop/NOT_MOUNTED"), host.path("drop/a")).unwrap();
    assert_eq!(host.start("publish.renamed").unwrap()["files"]["a"]["revision"], 5);
}

#[test]
fn all_notes_become_private_and_stay_readable_for_the_service() {
    let host = Host::new();
    let service = match rustix::process::geteuid().as_raw() {
        0 => 4321,
        own => own,
    };
    chown(host.path("state"), Some(service), None).unwrap();
    for name in ["files.unused.json", "publish.unused@1f.json", "other.json"] {
        let path = host.path("state").join(name);
        fs::write(&path, "{}").unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o644)).unwrap();
    }

    open_note(
        &host.file("publish.new"),
        &PublishedDirectory::list(&host.path("drop")).unwrap(),
        "in/",
    )
    .unwrap();
    let metadata = |name: &str| host.path("state").join(name).metadata().unwrap();
    for name in ["files.unused.json", "publish.unused@1f.json", "publish.new.json"] {
        assert_eq!((metadata(name).uid(), metadata(name).mode() & 0o777), (service, 0o600));
    }
    assert_eq!(metadata("other.json").mode() & 0o777, 0o644);
}
