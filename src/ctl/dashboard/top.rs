//! `quorumctl top`: shows the cluster in the terminal, and redraws it when something changes.

use std::io::{self, IsTerminal};

use quorumd_supervisor::exit::{Failure, SUCCESS};
use quorumd_supervisor::signals::{Signals, ends_waiting, status_of};

use super::events::{EventRow, Topic};
use super::overview::{LeaseRow, MemberRow, Overview};
use super::overview_reader::OverviewReader;
use super::queues::{HolderRow, QueueRow};
use super::screen::{Key, Line, Screen, Size, Style};
use crate::commands::services::list::ServiceRow;
use crate::output::{Output, table};
use crate::session::Session;

/// Maximum number of rows of a list on a terminal, so that all lists fit.
const ROWS_MAX: usize = 12;
/// Begins the lines that continue a text or a row.
const INDENT: &str = "  ";

/// Whether the values of keys and elections are visible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Values {
    Hidden,
    Shown,
}

/// What happens to a row that is wider than the terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overflow {
    /// The screen cuts off its end.
    Cut,
    /// Its last cell, which may be a problem, moves to lines of its own.
    Wrap,
}

type Row = (Style, Vec<String>);

pub(crate) async fn top(session: &Session) -> Result<u8, Failure> {
    let (mut reader, mut overview) = OverviewReader::start(&session.client).await?;

    // A script cannot press a key or enlarge a window, so it gets everything.
    let has_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    if session.output != Output::Text || !has_terminal {
        let mut page = Page { lines: Vec::new(), width: usize::MAX, rows_max: usize::MAX };
        page.add_overview(&overview, Values::Shown);
        let text: Vec<String> = page.lines.into_iter().map(|line| line.text).collect();
        session.output.print(&overview, text.join("\n"))?;
        return Ok(SUCCESS);
    }

    let mut signals = Signals::listen()?;
    let mut screen = Screen::open()?;
    let mut values = Values::Hidden;
    loop {
        screen.draw(|size| screen_lines(&overview, values, size))?;
        tokio::select! {
            next = reader.next() => overview = next,
            key = screen.key() => match (key, values) {
                (Key::Quit, _) => return Ok(SUCCESS),
                (Key::ToggleValues, Values::Hidden) => values = Values::Shown,
                (Key::ToggleValues, Values::Shown) => values = Values::Hidden,
            },
            // Other signals, such as a new size of the window, redraw the screen.
            signal = signals.next() => if ends_waiting(signal) {
                return Ok(status_of(signal));
            }
        }
    }
}

/// Formats the state of the cluster for a terminal. The last line names the keys, and says how many
/// lines do not fit.
fn screen_lines(overview: &Overview, values: Values, size: Size) -> Vec<Line> {
    // The last column stays empty, because xterm erases it along with the rest of a full row.
    let width = size.columns.saturating_sub(1);
    let mut page = Page { lines: Vec::new(), width, rows_max: ROWS_MAX };
    page.add_overview(overview, values);

    let mut footer = match values {
        Values::Hidden => "v: show values    q: quit".to_owned(),
        Values::Shown => "v: hide values    q: quit".to_owned(),
    };
    let room = size.rows.saturating_sub(1);
    if page.lines.len() > room {
        let total = page.lines.len();
        page.lines.truncate(room);

        // A heading without its rows would look like an empty list.
        if let [.., gap, last] = &page.lines[..]
            && gap.text.is_empty()
            && last.style == Style::Heading
        {
            page.lines.pop();
        }
        footer += &format!("    lines that do not fit: {}", total - page.lines.len());
    }

    page.lines.resize(room, Line { style: Style::Plain, text: String::new() });
    page.add(Style::Heading, footer);
    page.lines
}

/// The lines of an overview.
struct Page {
    lines: Vec<Line>,
    /// Maximum number of characters in a wrapped line.
    width: usize,
    /// Maximum number of rows of each list.
    rows_max: usize,
}

impl Page {
    fn add_overview(&mut self, overview: &Overview, values: Values) {
        self.add_heading(overview);

        let first = self.lines.len();
        self.add_lists(overview, values);
        if overview.outdated.is_some() {
            let lines = self.lines[first..].iter_mut().filter(|line| line.style == Style::Plain);
            lines.for_each(|line| line.style = Style::Outdated);
        }
    }

    fn add_lists(&mut self, overview: &Overview, values: Values) {
        if !overview.services.is_empty() {
            let services = overview.services.iter().map(service_cells).collect();
            self.add_list(&ServiceRow::HEAD, services, Overflow::Wrap, "");
        }

        let members = overview.members.iter().map(|it| member_cells(overview, it)).collect();
        let head = ["MEMBER", "ROLE", "CONNECTION", "LAG", "ADDRESS"];
        self.add_list(&head, members, Overflow::Cut, "no members");

        let queues = overview.queues.iter().flat_map(|it| queue_cells(it, values)).collect();
        let head = ["LOCK OR ELECTION", "HELD BY", "FOR", "TOKEN", "WAITING", "USER", "INFO"];
        self.add_list(&head, queues, Overflow::Wrap, "no locks or elections to show");
        for note in &overview.queues_cut {
            self.add_wrapped(Style::Plain, note);
        }

        let leases = overview.leases_at_risk.iter().map(lease_cells).collect();
        let head = ["LEASE AT RISK", "OWNER", "LEFT", "INFO"];
        let none = match overview.outdated {
            Some(_) => "whether leases of this host are at risk is unknown",
            None => "no lease of this host is at risk",
        };
        self.add_list(&head, leases, Overflow::Wrap, none);
        if let Some(note) = &overview.leases_cut {
            self.add_wrapped(Style::Plain, note);
        }

        if overview.events.is_empty() {
            self.add_list(&[], Vec::new(), Overflow::Wrap, "no events yet");
        }
        for (topic, head) in [
            (Topic::Members, "MEMBER EVENT"),
            (Topic::Queues, "LOCK EVENT"),
            (Topic::Keys, "KEY EVENT"),
        ] {
            let events = overview.events.iter().filter(|event| event.topic == topic);
            let events: Vec<Row> = events.map(|it| event_cells(it, values)).collect();
            if !events.is_empty() {
                self.add_list(&["AGE", head], events, Overflow::Wrap, "");
            }
        }
    }

    /// Adds the name of the cluster, its problems and its notes.
    fn add_heading(&mut self, overview: &Overview) {
        let leader = overview.leader.as_deref().unwrap_or("none");
        let Overview { cluster, node, term, revision, .. } = overview;
        let title = format!(
            "cluster {cluster}, seen by {node}    leader {leader}, term {term}    \
             revision {revision}"
        );
        self.add_wrapped(Style::Heading, &title);

        if let Some(reason) = &overview.unavailable {
            self.add_wrapped(Style::Alert, &format!("no answer: {reason}"));
        }
        for warning in overview.no_majority.iter().chain(&overview.outdated) {
            self.add_wrapped(Style::Alert, warning);
        }
        for problem in &overview.problems {
            self.add_wrapped(Style::Alert, &format!("problem: {problem}"));
        }
        for note in &overview.notes {
            self.add_wrapped(Style::Plain, &format!("note: {note}"));
        }
    }

    /// Adds a table, or the sentence `empty` if there are no rows.
    fn add_list(&mut self, head: &[&str], mut rows: Vec<Row>, overflow: Overflow, empty: &str) {
        self.add(Style::Plain, "");
        if rows.is_empty() {
            self.add(Style::Plain, empty);
            return;
        }

        let more = rows.len().saturating_sub(self.rows_max);
        rows.truncate(self.rows_max);
        rows.insert(0, (Style::Heading, head.iter().map(|cell| (*cell).to_owned()).collect()));
        let (styles, cells): (Vec<Style>, Vec<Vec<String>>) = rows.into_iter().unzip();

        for ((text, cells), style) in table(&cells).lines().zip(&cells).zip(styles) {
            if overflow == Overflow::Cut || text.chars().count() <= self.width {
                self.add(style, text);
                continue;
            }

            // The last column may begin near the right edge, so there is no room to wrap within it.
            let last_cell = cells.last().map_or("", |cell| cell.trim_end());
            let other_cells = text.strip_suffix(last_cell).unwrap_or(text);
            self.add_wrapped(style, other_cells.trim_end());
            if !last_cell.is_empty() {
                self.add_wrapped(style, &format!("{INDENT}{last_cell}"));
            }
        }

        if more > 0 {
            self.add(Style::Plain, format!("and {more} more"));
        }
    }

    /// Adds a text on as many lines as it needs. All lines but the first are indented.
    fn add_wrapped(&mut self, style: Style, text: &str) {
        // Each line must take more characters than the indentation adds.
        let width = self.width.max(INDENT.len() + 1);

        let mut rest = text.to_owned();
        while let Some((limit, next)) = rest.char_indices().nth(width) {
            // A word that is longer than a line, such as a path, is split at the limit.
            let space = rest[..limit + next.len_utf8()].rfind(' ');
            let end = space.filter(|space| *space > INDENT.len()).unwrap_or(limit);
            self.add(style, rest[..end].trim_end());
            rest = format!("{INDENT}{}", rest[end..].trim_start());
        }
        self.add(style, rest);
    }

    fn add(&mut self, style: Style, text: impl Into<String>) {
        self.lines.push(Line { style, text: text.into() });
    }
}

fn service_cells(service: &ServiceRow) -> Row {
    // `cells` shortens the problem in the last cell, for tables that do not wrap.
    let mut cells = service.cells();
    cells.pop();
    cells.push(service.remark.clone());

    let style = if service.has_problem { Style::Alert } else { Style::Plain };
    (style, cells)
}

fn lease_cells(lease: &LeaseRow) -> Row {
    let cells = [&lease.lease, &lease.owner, &lease.left, &lease.info];
    (Style::Alert, cells.map(Clone::clone).to_vec())
}

fn event_cells(event: &EventRow, values: Values) -> Row {
    let text = match values {
        Values::Hidden => &event.text_without_value,
        Values::Shown => &event.text,
    };
    (Style::Plain, [&event.age, &event.subject, text].map(Clone::clone).to_vec())
}

fn member_cells(overview: &Overview, member: &MemberRow) -> Row {
    // A member that hangs is noticed only some seconds after the leader is lost.
    let is_unconfirmed = overview.outdated.is_some() && overview.no_majority.is_none();
    let (style, connection) = match member.connected {
        _ if member.name == overview.node => (Style::Plain, "this node"),
        _ if overview.unavailable.is_some() => (Style::Plain, "unknown"),
        Some(true) if is_unconfirmed => (Style::Plain, "unknown"),
        Some(true) => (Style::Plain, "connected"),
        Some(false) if member.hangs => (Style::Alert, "does not respond"),
        Some(false) => (Style::Alert, "lost"),
        None => (Style::Plain, ""),
    };
    let lag = member.lag.map(|lag| lag.to_string()).unwrap_or_default();
    let cells = [&member.name, member.role, connection, &lag, &member.address];
    (style, cells.map(str::to_owned).to_vec())
}

/// Returns a row for each holder. Only the first one names the queue.
fn queue_cells(queue: &QueueRow, values: Values) -> Vec<Row> {
    let name = format!("{} {}", queue.kind, queue.name);
    let waiting = queue.waiting.to_string();
    if queue.holders.is_empty() {
        let cells = [&name, "nobody", "", "", &waiting, "", ""].map(str::to_owned).to_vec();
        return vec![(Style::Plain, cells)];
    }
    let row = |(at, holder): (usize, &HolderRow)| {
        let (name, waiting) = if at == 0 { (&*name, &*waiting) } else { ("", "") };
        let HolderRow { entry, held_for } = holder;
        let token = entry.token.to_string();
        let info = match values {
            Values::Hidden => &entry.info_without_value,
            Values::Shown => &entry.info,
        };
        let (style, info) = match &entry.warning {
            Some(warning) if info.is_empty() => (Style::Alert, warning.clone()),
            Some(warning) => (Style::Alert, format!("{warning}; {info}")),
            None => (Style::Plain, info.clone()),
        };
        let cells = [name, &entry.owner, held_for, &token, waiting, &entry.user, &info];
        (style, cells.map(str::to_owned).to_vec())
    };
    queue.holders.iter().enumerate().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::super::queues::EntryRow;
    use super::*;

    fn text(overview: &Overview, rows_max: usize) -> String {
        let mut page = Page { lines: Vec::new(), width: usize::MAX, rows_max };
        page.add_overview(overview, Values::Shown);
        joined(&page.lines)
    }

    fn joined(lines: &[Line]) -> String {
        lines.iter().map(|line| format!("{}\n", line.text)).collect()
    }

    fn with_problems(problem: &str) -> Overview {
        let service = ServiceRow {
            name: "db".to_owned(),
            kind: "service".to_owned(),
            state: "down".to_owned(),
            hosts: "web1".to_owned(),
            since: "2026-01-01T00:00:00Z".to_owned(),
            standbys: "web2".to_owned(),
            has_problem: true,
            remark: problem.to_owned(),
            failovers: Vec::new(),
        };
        Overview {
            cluster: "c".to_owned(),
            node: "n1".to_owned(),
            services: vec![service],
            problems: vec![problem.to_owned()],
            ..Overview::default()
        }
    }

    #[test]
    fn problems_wrap_and_the_footer_counts_the_lines_that_do_not_fit() {
        let problem = "it fails on all hosts, because the volume under /var/lib/postgresql has \
                       become read-only";
        let size = Size { rows: 9, columns: 80 };
        let wanted = "\
cluster c, seen by n1    leader none, term 0    revision 0
problem: it fails on all hosts, because the volume under /var/lib/postgresql
  has become read-only

SERVICE  KIND     STATE  HOST  SINCE                 STANDBYS  LAST PROBLEM
db       service  down   web1  2026-01-01T00:00:00Z  web2
  it fails on all hosts, because the volume under /var/lib/postgresql has
  become read-only
v: show values    q: quit    lines that do not fit: 8
";
        assert_eq!(joined(&screen_lines(&with_problems(problem), Values::Hidden, size)), wanted);
    }

    #[test]
    fn the_screen_does_not_end_with_the_heading_of_a_list() {
        let size = Size { rows: 5, columns: 80 };
        let wanted = "\
cluster c, seen by n1    leader none, term 0    revision 0
problem: it fails


v: show values    q: quit    lines that do not fit: 10
";
        assert_eq!(joined(&screen_lines(&with_problems("it fails"), Values::Hidden, size)), wanted);
    }

    #[test]
    fn no_width_loses_a_character_of_a_problem() {
        let problem = format!("grüße  {} a b ü", "/läng".repeat(40));
        let without_spaces = |text: &str| text.split_whitespace().collect::<String>();
        for columns in 4..300 {
            let size = Size { rows: 1_000, columns };
            let lines = screen_lines(&with_problems(&problem), Values::Hidden, size);
            let visible = lines.iter().flat_map(|line| line.text.chars().take(columns - 1));
            let visible = without_spaces(&visible.collect::<String>());
            assert_eq!(visible.matches(&without_spaces(&problem)).count(), 2, "{columns} columns");
        }

        let size = Size { rows: 1, columns: 1 };
        assert_eq!(screen_lines(&with_problems(&problem), Values::Hidden, size).len(), 1);
    }

    #[test]
    fn an_old_state_is_dimmed_and_names_no_member_as_connected() {
        let member = MemberRow {
            name: "n2".to_owned(),
            role: "voter",
            address: "h:1".to_owned(),
            connected: Some(true),
            hangs: false,
            lag: None,
        };
        let outdated = Some("This is old.".to_owned());
        let overview = Overview { outdated, members: vec![member], ..Overview::default() };
        let lines = screen_lines(&overview, Values::Hidden, Size { rows: 24, columns: 80 });
        let line = lines.iter().find(|line| line.text.starts_with("n2")).unwrap();
        assert_eq!(line.style, Style::Outdated);
        assert!(line.text.contains("unknown"), "{line:?}");
        assert!(joined(&lines).contains("are at risk is unknown"), "{lines:?}");
    }

    #[test]
    fn every_list_has_a_table_or_a_sentence() {
        let member = |name: &str, role, connected, lag| MemberRow {
            name: name.to_owned(),
            role,
            address: "h:1".to_owned(),
            connected: Some(connected),
            hangs: false,
            lag,
        };
        let holder = |token| HolderRow {
            entry: EntryRow {
                owner: format!("n1, process {token}"),
                user: "0".to_owned(),
                token,
                warning: (token == 5).then(|| "being taken over".to_owned()),
                ..EntryRow::default()
            },
            held_for: "3s".to_owned(),
        };
        let queue = QueueRow {
            kind: "lock",
            name: "l".to_owned(),
            slots: 2,
            holders: vec![holder(4), holder(5)],
            waiting: 1,
            waiters: Vec::new(),
        };
        let event = |text: &str| EventRow {
            topic: Topic::Keys,
            age: "1s".to_owned(),
            subject: "key a".to_owned(),
            text: text.to_owned(),
            text_without_value: "changed".to_owned(),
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
            queues_cut: vec!["The list is cut.".to_owned()],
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

LOCK OR ELECTION  HELD BY        FOR  TOKEN  WAITING  USER  INFO
lock l            n1, process 4  3s   4      1        0
                  n1, process 5  3s   5               0     being taken over
The list is cut.

no lease of this host is at risk

AGE  KEY EVENT
1s   key a      = 1
1s   key a      deleted
and 1 more
";
        assert_eq!(text(&overview, 2), wanted);
    }
}
