//! Tests what platforms give to a node: settings, secrets, host names and mounts.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{AUTO, Fleet, command_for, ctl, expect, lose_volume, until_doctor_says};
use crate::setup::join::hosts::{problem, said, until_problem};
use crate::support::harness::{Node, Port, has, in_namespaces, quorumctl, quorumd};

#[test]
#[ignore = "slow"]
fn bootstrap_never_is_reloaded_and_matters_only_without_data() {
    let mut fleet = Fleet::start(1);
    let (list, secret) = (fleet.list(), fleet.file("secret"));
    let node = &mut fleet.voters[0];
    node.stop();

    let with_option = |node: &_, value| {
        let mut command = command_for(node);
        command.args(["--voters", &list, "--secret-file"]).arg(&secret);
        command.env("QUORUMD_BOOTSTRAP", value);
        command
    };
    let error = expect(2, &mut with_option(node, "no"));
    assert!(error.contains(r#"--bootstrap must be "auto" or "never""#), "{error}");
    let error = expect(2, command_for(node).args(["--token-file=t", "--bootstrap=never"]));
    assert!(error.contains("--bootstrap needs --voters"), "{error}");

    let text = fs::read_to_string(&node.config).unwrap();
    assert!(text.contains("\"auto\""), "{text}");
    node.config = node.home.join("quorumd.yaml");
    fs::write(&node.config, &text).unwrap();
    node.run_as(quorumd());
    node.until_ready();
    fs::write(&node.config, text.replace("\"auto\"", "never")).unwrap();
    ctl(node, "reload");
    node.stop();
    node.spawn(with_option(node, "never"));
    node.until_ready();

    lose_volume(node);
    node.spawn(with_option(node, "never"));
    until_problem(node, "waiting_to_be_added", "mount the volumes");
}

/// Returns the forms in which platforms pass a secret on, each with the piece that must not show.
fn forms(secret: &str, private: &str) -> [(String, String); 4] {
    let encoded = STANDARD.encode(secret);
    let at = secret.find(private).unwrap().div_ceil(3) * 4;
    let encoded_piece = encoded[at..at + 12].to_owned();
    let private = || private.to_owned();
    [
        (secret.to_owned(), private()),
        (secret.replace('\n', "\\n"), private()),
        (secret.replace('\n', " "), private()),
        (encoded, encoded_piece),
    ]
}

#[test]
#[ignore = "slow"]
fn a_secret_or_a_token_in_the_wrong_place_is_never_repeated() {
    let fleet = Fleet::start(1);
    let secret = fs::read_to_string(fleet.file("secret")).unwrap();
    let token = ctl(&fleet.voters[0], "token create");
    let token = token.lines().next().unwrap();
    // A path loses its double slashes, so the piece has none.
    let key = secret.lines().nth(2).unwrap()[..26].split('/').max_by_key(|it| it.len()).unwrap();
    let node = fleet.host("q1");
    let (file, archive) = (fleet.file("quorumd.yaml"), fleet.file("debug.tar"));

    let all =
        forms(&secret, key).into_iter().chain(forms(token, token.rsplit('.').nth(1).unwrap()));
    for (value, piece) in all {
        let check = |command: &mut Command| {
            let output = command.current_dir(&node.home).output().unwrap();
            assert!(!output.status.success(), "{command:?}");
            assert!(!said(&output).contains(&piece), "{command:?}: {}", said(&output));
        };
        let by_variables = || {
            let mut command = quorumd();
            command.arg("run").env("QUORUMD_VOTERS", "q1").env("QUORUMD_DATA_DIR", &node.data);
            command.env("QUORUMD_NODE_NAME", "q1").env("QUORUMD_SECRET_FILE", fleet.file("secret"));
            command.env("QUORUMD_LISTEN", node.port.address.to_string());
            command.env("QUORUMD_SOCKET", &node.socket);
            command
        };

        for name in ["SECRET_FILE", "TOKEN_FILE", "VOTERS", "NODE_NAME", "DATA_DIR", "SOCKET"] {
            check(by_variables().env(format!("QUORUMD_{name}"), &value));
        }
        for words in ["", "run", "run --config", "secret", "join --token-file", "check --user"] {
            check(quorumd().args(words.split_whitespace()).arg(&value));
        }
        check(quorumd().args(["check", &format!("--config={value}")]));
        for words in ["", "token revoke", "doctor --config", "debug", "members remove", "-o"] {
            check(quorumctl(&fleet.voters[0].socket).args(words.split_whitespace()).arg(&value));
        }
        check(quorumctl(value.as_ref()).arg("doctor"));

        for key in ["secret_file", "token_file", "data_dir", "name"] {
            fs::write(&file, format!("{key}: {value:?}\n")).unwrap();
            check(quorumd().args(["check", "--config"]).arg(&file));
        }
        expect(0, quorumctl(&node.socket).arg("debug").arg(&archive).arg("--config").arg(&file));
        assert!(!String::from_utf8_lossy(&fs::read(&archive).unwrap()).contains(&piece));
        assert_eq!(fs::read_dir(&node.home).unwrap().count(), 0, "a file was made");
    }

    // As a value, a secret is the user's own business.
    expect(0, quorumctl(&fleet.voters[0].socket).args(["put", "k", token]));
}

fn piped(text: &[u8]) -> io::PipeReader {
    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(text).unwrap();
    reader
}

/// The Kubernetes guide checks its file through `kubectl exec`, perhaps on a replaced voter.
#[test]
fn a_piped_configuration_is_checked_before_the_first_start() {
    let fleet = Fleet::prepare(1);
    let (secret, data) = (fleet.file("secret"), fleet.file("empty"));
    let config = format!("name: a\nvoters: [a]\nsecret_file: {secret:?}\ndata_dir: {data:?}\n");

    let mut check = quorumd();
    check.args(["check", "--config", "/dev/stdin"]).stdin(piped(config.as_bytes()));
    assert!(expect(0, &mut check).contains("node a of cluster main can start"));
}

#[test]
#[ignore = "slow"]
fn a_secret_and_a_token_can_come_from_a_pipe() {
    let mut fleet = Fleet::prepare(1);

    // The second start has data.
    for _ in 0..2 {
        let mut command = command_for(&fleet.voters[0]);
        command.args(["--voters", &fleet.list(), AUTO, "--secret-file", "/dev/stdin"]);
        command.stdin(piped(&fs::read(fleet.file("secret")).unwrap()));
        fleet.voters[0].kill();
        fleet.voters[0].spawn(command);
        fleet.voters[0].until_ready();
        until_doctor_says(&fleet.voters[0], "no problems found");
    }

    let (mut learner, fifo) = (fleet.host("app"), fleet.file("fifo"));
    expect(0, Command::new("mkfifo").arg(&fifo));
    let mut command = command_for(&learner);
    command.arg("--token-file").arg(&fifo);
    learner.spawn(command);
    fs::write(&fifo, ctl(&fleet.voters[0], "token create --ephemeral=5s")).unwrap();
    learner.until_ready();
    expect(0, quorumd().args(["check", "--config"]).arg(&learner.config));
}

/// Starts a node without `--name` on a host of this name.
fn run_on(host: &str, node: &mut Node, options: &[&str]) {
    rustix::system::sethostname(host.as_bytes()).unwrap();
    let mut command = quorumd();
    command.args(["run", "--listen", &node.port.address.to_string()]).args(options);
    command.arg("--data-dir").arg(&node.data).arg("--socket").arg(&node.socket);
    node.kill();
    node.spawn(command);
    node.until_ready();
}

#[test]
#[ignore = "slow"]
fn host_names_may_have_capitals_and_long_domains() {
    if !in_namespaces(&["--uts"]) {
        return;
    }
    let mut fleet = Fleet::prepare(1);
    let (list, secret, token) = (fleet.list(), fleet.file("secret"), fleet.file("token"));
    let voter = ["--voters", &list, AUTO, "--secret-file", secret.to_str().unwrap()];
    for host in ["Q1.Example.COM", "q1", "elsewhere"] {
        run_on(host, &mut fleet.voters[0], &voter);
    }
    run_on("elsewhere", &mut fleet.voters[0], &[&voter[..], &["--name", "Q1"]].concat());

    fs::write(&token, ctl(&fleet.voters[0], "token create --ephemeral=1h")).unwrap();
    let mut learners = [fleet.host("APP1"), fleet.host("app2")];
    for (host, node) in ["APP1", &format!("app2.{}", "d".repeat(59))].iter().zip(&mut learners) {
        run_on(host, node, &["--token-file", token.to_str().unwrap()]);
    }
    fleet.until_members("APP1 app2 q1");
}

#[test]
#[ignore = "slow"]
fn a_read_only_mount_is_not_exposed_unless_it_is_a_sandbox() {
    if !has(&["mount"]) || !in_namespaces(&[]) {
        return;
    }
    let mut fleet = Fleet::start(1);
    let (volume, node) = (fleet.file("volume"), &mut fleet.voters[0]);
    node.stop();
    for directory in [volume.clone(), volume.join("below")] {
        fs::create_dir(&directory).unwrap();
        fs::copy(&node.config, directory.join("quorumd.yaml")).unwrap();
        fs::set_permissions(&directory, Permissions::from_mode(0o2777)).unwrap();
    }
    expect(0, Command::new("mount").args(["--bind", "-o", "ro"]).args([&volume, &volume]));

    for (file, is_exposed) in [("quorumd.yaml", false), ("below/quorumd.yaml", true)] {
        node.config = volume.join(file);
        node.run_as(quorumd());
        node.until_ready();
        assert_eq!(problem(node, "key_exposed").is_some(), is_exposed, "{file}");
        node.stop();
    }
    expect(0, Command::new("umount").arg(&volume));
}

#[test]
#[ignore = "slow"]
fn an_edit_of_the_saved_options_is_never_lost_silently() {
    let mut fleet = Fleet::start(1);
    let (node, port) = (&mut fleet.voters[0], Port::reserve());
    ctl(node, "reload");
    assert!(!node.log().contains("--config"), "{}", node.log());

    let reloadable = fs::read_to_string(&node.config).unwrap() + "access: {}\n";
    fs::write(&node.config, &reloadable).unwrap();
    ctl(node, "reload");
    node.until_logged("its next start overwrites");

    let edited = format!("{reloadable}agents:\n  listen: '{}'\n", port.address);
    fs::write(&node.config, &edited).unwrap();
    let advice = expect(4, quorumctl(&node.socket).arg("reload"));
    assert!(advice.contains("--config COPY"), "{advice}");
    let page = until_doctor_says(node, "--config COPY");
    assert!(!page.contains("systemctl restart"), "{page}");

    node.stop();
    fleet.run_all();
    let node = &mut fleet.voters[0];
    node.until_logged("access, agents");

    node.stop();
    node.config = node.home.join("quorumd.yaml");
    fs::copy(node.data.join("command-line.old"), &node.config).unwrap();
    assert_eq!(fs::read_to_string(&node.config).unwrap(), edited);
    node.run();
    node.until_ready();
}
