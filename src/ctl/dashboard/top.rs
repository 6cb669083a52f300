//! `quorumctl top`: shows the cluster in the terminal, and redraws it when something changes.

use std::io::{self, IsTerminal};

use super::overview::{HolderRow, MemberRow, Overview, QueueRow};
use super::overview_reader::OverviewReader;
use super::screen::{Line, Screen, Style};
use crate::ctl::commands::services::list::ServiceRow;
use crate::ctl::output::{Output, table};
use crate::ctl::session::Session;
use crate::supervisor::exit::{Failure, SUCCESS};
use crate::supervisor::signals::{Signals, ends_waiting, status_of};

/// Maximum number of rows of a list on a terminal, so that all lists fit.
const ROWS_MAX: usize = 12;

pub(crate) async fn top(session: &Session) -> Result<u8, Failure> {
    let (mut reader, overview) = OverviewReader::start(&session.client).await?;
    let has_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    if session.output != Output::Text || !has_terminal {
        let text: Vec<String> =
            lines(&overview, usize::MAX).into_iter().map(|line| line.text).collect();
        session.output.print(&overview, text.join("\n"))?;
        return Ok(SUCCESS);
    }
    let mut signals = Signals::listen()?;
    let mut screen = Screen::open()?;
    let mut shown = lines(&overview, ROWS_MAX);
    loop {
        screen.draw(&shown)?;
        tokio::select! {
            overview = reader.next() => shown = lines(&overview, ROWS_MAX),
            () = screen.quit() => return Ok(SUCCESS),
            // Other signals, such as a new size of the window, redraw the screen.
            signal = signals.next() => if ends_waiting(signal) {
                return Ok(status_of(signal));
            }
        }
    }
}

/// Formats the state of the cluster, with at most `rows_max` rows of each list.
fn lines(overview: &Overview, rows_max: usize) -> Vec<Line> {
    let line = |style, text: String| Line { style, text };
    let leader = overview.leader.as_deref().unwrap_or("none");
    let Overview { cluster, node, term, revision, .. } = overview;
    let head = format!(
        "cluster {cluster}, seen by {node}    leader {leader}, term {term}    revision {revision}"
    );
    let mut lines = vec![line(Style::Heading, head)];
    let unavailable = overview.unavailable.iter().map(|reason| format!("no answer: {reason}"));
    let problems = overview.problems.iter().map(|problem| format!("problem: {problem}"));
    let alerts = unavailable.chain(overview.outdated.map(str::to_owned)).chain(problems);
    lines.extend(alerts.map(|text| line(Style::Alert, text)));
    lines.extend(overview.notes.iter().map(|note| line(Style::Plain, format!("note: {note}"))));

    let mut list = |head: &[&str], rows: Vec<(Style, Vec<String>)>, empty: &str| {
        lines.push(line(Style::Plain, String::new()));
        if rows.is_empty() {
            lines.push(line(Style::Plain, empty.to_owned()));
            return;
        }
        let more = rows.len().saturating_sub(rows_max);
        let head = (Style::Heading, head.iter().map(|cell| (*cell).to_owned()).collect());
        let rows = std::iter::once(head).chain(rows.into_iter().take(rows_max));
        let (styles, cells): (Vec<Style>, Vec<Vec<String>>) = rows.unzip();
        let text = table(&cells);
        lines.extend(
            styles.into_iter().zip(text.lines()).map(|(style, text)| line(style, text.to_owned())),
        );
        if more > 0 {
            lines.push(line(Style::Plain, format!("and {more} more")));
        }
    };
    if !overview.services.is_empty() {
        let style = |row: &ServiceRow| if row.has_problem { Style::Alert } else { Style::Plain };
        let services = overview.services.iter().map(|row| (style(row), row.cells()));
        list(&ServiceRow::HEAD, services.collect(), "");
    }
    let members = overview.members.iter().map(|member| member_cells(node, member)).collect();
    list(&["MEMBER", "ROLE", "CONNECTION", "LAG", "ADDRESS"], members, "no members");
    let queues = overview.queues.iter().flat_map(queue_cells).collect();
    let head = ["LOCK OR ELECTION", "HELD BY", "FOR", "TOKEN", "WAITING", "INFO"];
    list(&head, queues, "no locks or elections to show");
    let leases = overview.leases_at_risk.iter().map(|lease| {
        let cells = [&lease.lease, &lease.owner, &lease.left, &lease.info];
        (Style::Alert, cells.map(Clone::clone).to_vec())
    });
    list(&["LEASE AT RISK", "OWNER", "LEFT", "INFO"], leases.collect(), "no lease is at risk");
    let events = overview.events.iter().map(|event| {
        (Style::Plain, vec![event.age.clone(), event.subject.clone(), event.text.clone()])
    });
    list(&["AGE", "EVENT"], events.collect(), "no events yet");
    lines
}

fn member_cells(node: &str, member: &MemberRow) -> (Style, Vec<String>) {
    let (style, connection) = match member.connected {
        _ if member.name == node => (Style::Plain, "this node"),
        Some(true) => (Style::Plain, "connected"),
        Some(false) => (Style::Alert, "lost"),
        None => (Style::Plain, ""),
    };
    let lag = member.lag.map(|lag| lag.to_string()).unwrap_or_default();
    let cells = [&member.name, member.role, connection, &lag, &member.address];
    (style, cells.map(str::to_owned).to_vec())
}

/// Returns a row for each holder. Only the first one names the queue.
fn queue_cells(queue: &QueueRow) -> Vec<(Style, Vec<String>)> {
    let name = format!("{} {}", queue.kind, queue.name);
    let waiting = queue.waiting.to_string();
    if queue.holders.is_empty() {
        let cells = [&name, "nobody", "", "", &waiting].map(str::to_owned).to_vec();
        return vec![(Style::Plain, cells)];
    }
    let row = |(at, holder): (usize, &HolderRow)| {
        let (name, waiting) = if at == 0 { (&*name, &*waiting) } else { ("", "") };
        let token = holder.token.to_string();
        let cells = [name, &holder.owner, &holder.held_for, &token, waiting, &holder.info];
        (Style::Plain, cells.map(str::to_owned).to_vec())
    };
    queue.holders.iter().enumerate().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl::dashboard::overview::EventRow;

    fn text(overview: &Overview, rows_max: usize) -> String {
        lines(overview, rows_max).iter().map(|line| format!("{}\n", line.text)).collect()
    }

    #[test]
    fn every_list_has_a_table_or_a_sentence() {
        let member = |name: &str, role, connected, lag| MemberRow {
            name: name.to_owned(),
            role,
            address: "h:1".to_owned(),
            connected: Some(connected),
            lag,
        };
        let holder = |token| HolderRow {
            owner: format!("n1, process {token}"),
            token,
            held_for: "3s".to_owned(),
            info: String::new(),
        };
        let queue = QueueRow {
            kind: "lock",
            name: "l".to_owned(),
            slots: 2,
            holders: vec![holder(4), holder(5)],
            waiting: 1,
        };
        let event = |text: &str| EventRow {
            age: "1s".to_owned(),
            subject: "key a".to_owned(),
            text: text.to_owned(),
        };
        let overview = Overview {
            cluster: "c".to_owned(),
            node: "n1".to_owned(),
            leader: Some("n1".to_owned()),
            term: 2,
            revision: 7,
            members: vec![
                member("n1", "leader", true, Some(0)),
                member("n2", "voter", false, None),
            ],
            queues: vec![queue],
            events: vec![event("= 1"), event("deleted"), event("= 0")],
            problems: vec!["the disk is full".to_owned()],
            ..Overview::default()
        };
        let wanted = "\
cluster c, seen by n1    leader n1, term 2    revision 7
problem: the disk is full

MEMBER  ROLE    CONNECTION  LAG  ADDRESS
n1      leader  this node   0    h:1
n2      voter   lost             h:1

LOCK OR ELECTION  HELD BY        FOR  TOKEN  WAITING  INFO
lock l            n1, process 4  3s   4      1
                  n1, process 5  3s   5

no lease is at risk

AGE  EVENT
1s   key a  = 1
1s   key a  deleted
and 1 more
";
        assert_eq!(text(&overview, 2), wanted);
    }
}
