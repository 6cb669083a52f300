//! `quorumctl status --cluster`: shows one line for each member.

use quorumd_client::messages::health::{Severity, problems};
use quorumd_client::{ClusterAnswer, ClusterMemberView, MemberRole, StatusAnswer};
use quorumd_supervisor::exit::{Failure, SUCCESS};
use quorumd_support::terminal::escaped;

use super::node::{free_space, role_name};
use crate::output::table;
use crate::session::Session;

pub(crate) async fn cluster_status(session: &Session) -> Result<u8, Failure> {
    let mut response = session.client.cluster().await?;
    // Like the table, the JSON has only what each member says. `doctor` explains the silences.
    response.silent.clear();
    session.output.print(&response, cluster_page(&response))?;
    Ok(SUCCESS)
}

fn cluster_page(cluster: &ClusterAnswer) -> String {
    let responses = cluster.members.iter().filter_map(|member| member.status.as_ref());
    let newest = responses.map(|status| status.commit_index).max().unwrap_or_default();
    let head = ["NAME", "ROLE", "VERSION", "LAG", "FREE DISK", "CERTIFICATE", "CLOCK", "PROBLEMS"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    rows.extend(cluster.members.iter().map(|member| match &member.status {
        Some(status) => row(member, status, newest),
        None => {
            let role = if member.role == MemberRole::Learner { "learner" } else { "voter" };
            let mut row = vec![member.name.clone(), role.to_owned()];
            row.extend(["?"; 5].map(str::to_owned));
            row.push("no answer".to_owned());
            row
        }
    }));
    let mut page = table(&rows);
    for member in &cluster.members {
        if let Some(error) = &member.error {
            let error = escaped(error.as_bytes());
            page.push_str(&format!("\n{} does not answer: {error}", member.name));
        }
    }
    page
}

/// Returns the codes of a member's own problems, without notices.
pub(crate) fn problem_codes(status: &StatusAnswer) -> impl Iterator<Item = String> {
    let faults = problems(status, &[]).into_iter().filter(|it| it.severity != Severity::Notice);
    faults.map(|problem| problem.code.kind().name.to_owned())
}

/// Returns the row of a member that has responded. `newest` is the highest committed index of all
/// members.
fn row(member: &ClusterMemberView, status: &StatusAnswer, newest: u64) -> Vec<String> {
    let text = |text: &str| escaped(text.as_bytes());
    let own = status.certificates.iter().find(|certificate| certificate.own);
    let broken = status.links.iter().map(|link| format!("no link to {}", text(&link.name)));
    let problems: Vec<String> = problem_codes(status).chain(broken).collect();
    vec![
        member.name.clone(),
        role_name(status.role).to_owned(),
        text(&status.version),
        newest.saturating_sub(status.applied_index).to_string(),
        free_space(&status.storage),
        own.map_or("?".to_owned(), |own| {
            let left = own.not_after_ms.saturating_sub(status.time_ms);
            format!("{} days", left / (24 * 60 * 60 * 1_000))
        }),
        match member.clock_difference_ms {
            0 => "same".to_owned(),
            difference => format!("{difference:+} ms"),
        },
        if problems.is_empty() { "none".to_owned() } else { problems.join(", ") },
    ]
}

#[cfg(test)]
pub(crate) mod tests {
    use quorumd_client::{ClusterAnswer, ClusterMemberView, MemberRole, StatusAnswer};

    use super::cluster_page;

    /// Returns the response that n1 gives for a healthy cluster of three voters.
    pub(crate) fn healthy() -> ClusterAnswer {
        let member = |name: &str, role: &str| {
            let status = format!(
                r#"{{"node":"{name}","incarnation":"1","cluster":"c","cluster_id":"2",
                "version":"0.1.0","role":"{role}","leader":"n1","term":3,"commit_index":9,
                "applied_index":9,"revision":7,"compact_revision":1,"epoch":1,"ready":true,
                "uptime_ms":61000,"leases":0,"digest":"0","pending":0,"members":[],
                "storage":{{"free_bytes":1073741824}},"time_ms":1000,
                "certificates":[{{"own":true,"subject":"s","not_after_ms":777600000}}]}}"#
            );
            let status: StatusAnswer = serde_json::from_str(&status).unwrap();
            ClusterMemberView {
                name: name.to_owned(),
                role: MemberRole::Voter,
                address: format!("{name}:7400"),
                status: Some(status),
                error: None,
                clock_difference_ms: 0,
            }
        };
        let members =
            vec![member("n1", "leader"), member("n2", "follower"), member("n3", "follower")];
        ClusterAnswer::new("n1".to_owned(), members, Vec::new())
    }

    #[test]
    fn table_shows_every_member_and_why_one_does_not_answer() {
        let mut cluster = healthy();
        cluster.members[1].clock_difference_ms = -90_000;
        cluster.members[1].status.as_mut().unwrap().applied_index = 4;
        cluster.members[2].status = None;
        cluster.members[2].error = Some("connection refused".to_owned());
        assert_eq!(
            cluster_page(&cluster),
            "\
NAME  ROLE      VERSION  LAG  FREE DISK  CERTIFICATE  CLOCK      PROBLEMS
n1    leader    0.1.0    0    1.0 GiB    8 days       same       none
n2    follower  0.1.0    5    1.0 GiB    8 days       -90000 ms  none
n3    voter     ?        ?    ?          ?            ?          no answer
n3 does not answer: connection refused"
        );
    }
}
