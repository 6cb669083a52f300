//! Updates several files from one revision: puts all of them in place, then runs each reload once.
//!
//! Files of one program whose keys have changed in the same revision are a *unit*, such as a
//! certificate and its key. A unit is installed as a whole or not at all. A unit that fails does
//! not hold back the other units.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Poll;

use super::changes::linked_sets;
use super::content::lacks_keys;
use super::failure::Failure;
use super::inputs::Inputs;
use super::options::FileOptions;
use super::rendered_file::{Plan, RenderedFile};
use super::scripts::{CheckKind, serves_all_files};
use super::target_file::{Staged, Trial};

/// One file of a batch.
pub(super) struct Update {
    pub(super) file: RenderedFile,
    pub(super) inputs: Result<Arc<Inputs>, String>,
    /// The revisions that have changed the inputs since the file was last up to date.
    pub(super) revisions: BTreeSet<u64>,
    /// Why the file is not up to date after the batch.
    pub(super) failure: Option<Failure>,
}

/// A file of a unit, by its index in the batch, with its next content.
type Member<'a> = (usize, &'a Plan);
/// The index of the file at which a unit has failed, and the reason.
type Refusal = (usize, Failure);

/// Returns true unless the two files are known to serve different programs. A file without a reload
/// command may be loaded by the command of any other file.
pub(super) fn may_share_program(one: &FileOptions, other: &FileOptions) -> bool {
    match (&one.reload, &other.reload) {
        (Some(one), Some(other)) => one == other,
        (None, None) => one.check.is_some() || other.check.is_some(),
        _ => true,
    }
}

/// Installs and reloads the files, and notes each failure. Dropping the future takes back the units
/// that were not complete.
pub(super) async fn run(mut updates: Vec<Update>) -> Vec<Update> {
    let mut plans = Vec::new();
    let mut changing = Vec::new();
    for (at, update) in updates.iter_mut().enumerate() {
        let plan = match &update.inputs {
            Ok(inputs) => update.file.plan(inputs).await,
            Err(error) => Err(error.clone().into()),
        };
        // A file that stays without its key does so by its configuration, possibly for ever.
        let is_kept = update.inputs.as_ref().is_ok_and(|it| lacks_keys(&update.file.entry, it));
        if plan.as_ref().map_or(!is_kept, Option::is_some) {
            changing.push(at);
        }
        update.failure = plan.as_ref().err().cloned();
        plans.push(plan.ok().flatten());
    }
    let units = units(&updates, changing);
    install_units(&mut updates, &plans, units).await;
    reload(&mut updates).await;
    updates
}

/// Groups the files that change into units. A file without a reload command belongs to the only
/// program that has changed with it, or else to the only such program in its directory. If it
/// belonged to several, it would tie them to each other.
fn units(updates: &[Update], changing: Vec<usize>) -> Vec<Vec<usize>> {
    let together =
        |one: usize, other: usize| !updates[one].revisions.is_disjoint(&updates[other].revisions);
    let reload = |at: usize| updates[at].file.entry.reload.as_ref();
    let only_program = |files: &[usize]| {
        let mut programs = BTreeSet::from_iter(files.iter().filter_map(|&it| reload(it)));
        if programs.len() == 1 { programs.pop_first() } else { None }
    };
    let program = |at: usize| {
        let mut files: Vec<usize> = changing.clone();
        files.retain(|&it| together(at, it));
        let anywhere = only_program(&files);
        let path = updates[at].file.path();
        files.retain(|&it| updates[it].file.path().parent() == path.parent());
        reload(at).or(anywhere).or(only_program(&files))
    };
    let programs: BTreeMap<_, _> = changing.iter().map(|&at| (at, program(at))).collect();
    linked_sets(changing, |&one, &other| {
        together(one, other)
            && programs[&one] == programs[&other]
            && may_share_program(&updates[one].file.entry, &updates[other].file.entry)
    })
}

async fn install_units(updates: &mut [Update], plans: &[Option<Plan>], units: Vec<Vec<usize>>) {
    let mut refused = Vec::new();
    for unit in units {
        if let Some(&broken) = unit.iter().find(|at| plans[**at].is_none()) {
            hold_back(updates, &unit, broken);
            continue;
        }
        let members: Vec<Member> =
            unit.iter().filter_map(|&at| Some((at, plans[at].as_ref()?))).collect();
        if let Err((at, error)) = install(updates, &members).await {
            updates[at].failure = Some(error);
            hold_back(updates, &unit, at);
            refused.push(members);
        }
    }

    // A check of the whole configuration, such as `nginx -t`, refuses the repair of one file for as
    // long as another file is invalid too.
    let repairs = linked_sets(refused, |one, other| {
        let check = |member: &Member| {
            let in_place = member.1.check == Some(CheckKind::InPlace);
            if in_place { updates[member.0].file.entry.check.as_ref() } else { None }
        };
        one.iter().filter_map(check).any(|argv| other.iter().any(|it| check(it) == Some(argv)))
    });
    for members in repairs.iter().filter(|units| units.len() > 1).map(|units| units.concat()) {
        if install(updates, &members).await.is_ok() {
            for (at, _) in members {
                updates[at].failure = None;
            }
        }
    }
}

fn hold_back(updates: &mut [Update], unit: &[usize], failed: usize) {
    let name = &updates[failed].file.name;
    let reason = format!("held back: its keys changed together with those of {name}, which failed");
    for &at in unit {
        updates[at].failure.get_or_insert_with(|| reason.clone().into());
    }
}

/// Installs all files of a unit. After an error, all have their previous content.
async fn install(updates: &mut [Update], unit: &[Member<'_>]) -> Result<(), Refusal> {
    let mut accepted = Vec::new();
    let mut refused = Vec::new();
    let mut fingerprints = Vec::new();
    for &(at, plan) in unit {
        let (staged, fingerprint) = plan.stage().map_err(refusal(at))?;
        fingerprints.push(fingerprint);
        match check_staged(&updates[at].file, plan, staged.as_ref()).await {
            Ok(()) => accepted.push((at, plan, staged)),
            Err(error) if unit.len() == refused.len() + 1 => return Err((at, error)),
            Err(_) => refused.push((at, plan, staged)),
        }
    }

    // Trials can be undone, in case a later file or an in-place check fails.
    let is_final = matches!(unit, [(_, plan)] if plan.check != Some(CheckKind::InPlace));
    let mut trials = Vec::new();
    if !is_final {
        for (at, plan, staged) in accepted.drain(..) {
            trials.push((at, plan.try_out(staged).map_err(refusal(at))?));
        }
        // A check may compare its file with another one of the unit, which is only now in place.
        for (at, plan, staged) in refused {
            let checked = check_staged(&updates[at].file, plan, staged.as_ref()).await;
            let trial = checked.and_then(|()| Ok(plan.try_out(staged)?));
            trials.push((at, trial.map_err(refusal(at))?));
        }
        check_in_place(updates, unit).await?;
    }

    // The notes are saved before the change is final, so that a crash cannot lose a reload.
    for &(at, plan) in unit {
        updates[at].file.announce(plan).map_err(refusal(at))?;
    }
    for (at, plan, staged) in accepted {
        plan.replace(staged).map_err(refusal(at))?;
    }
    keep(trials)?;

    for (&(at, plan), fingerprint) in unit.iter().zip(fingerprints) {
        updates[at].file.installed(plan, fingerprint);
    }
    Ok(())
}

fn refusal<E: Into<Failure>>(at: usize) -> impl FnOnce(E) -> Refusal {
    move |error| (at, error.into())
}

fn keep(trials: Vec<(usize, Trial<'_>)>) -> Result<(), Refusal> {
    trials.into_iter().try_for_each(|(at, trial)| trial.keep().map_err(refusal(at)))
}

async fn check_staged(
    file: &RenderedFile,
    plan: &Plan,
    staged: Option<&Staged<'_>>,
) -> Result<(), Failure> {
    match (plan.check, staged) {
        (Some(CheckKind::Staged), Some(staged)) => file.check(&staged.path()).await,
        _ => Ok(()),
    }
}

async fn check_in_place(updates: &[Update], unit: &[Member<'_>]) -> Result<(), Refusal> {
    for &(at, _) in unit.iter().filter(|(_, plan)| plan.check == Some(CheckKind::InPlace)) {
        let file = &updates[at].file;
        file.check(&file.path()).await.map_err(refusal(at))?;
    }
    Ok(())
}

/// Runs the reload commands that are due. Different commands run side by side, so that a command
/// that hangs delays no other program.
async fn reload(updates: &mut [Update]) {
    let is_due = |update: &&mut Update| update.failure.is_none() && update.file.needs_reload();
    let due: Vec<&mut Update> = updates.iter_mut().filter(is_due).collect();
    let programs = linked_sets(due, |one, other| one.file.entry.reload == other.file.entry.reload);
    let mut running: Vec<_> = programs.into_iter().map(|it| Box::pin(reload_program(it))).collect();
    std::future::poll_fn(|context| {
        running.retain_mut(|reload| reload.as_mut().poll(context).is_pending());
        if running.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

/// Reloads files that have the same command: once, unless it may ask which file has changed.
async fn reload_program(updates: Vec<&mut Update>) {
    let is_shared = matches!(&updates[..], [Update { file, .. }, _, ..]
        if file.entry.reload.as_deref().is_some_and(serves_all_files));
    let timeouts = updates.iter().map(|update| update.file.entry.command_timeout);
    let longest = if is_shared { timeouts.max() } else { None };
    let mut shared = None;
    for update in updates {
        let timeout = longest.unwrap_or(update.file.entry.command_timeout);
        let result = match shared.take() {
            Some(result) => result,
            None => update.file.reload(timeout).await,
        };
        shared = is_shared.then(|| result.clone());
        update.failure = result.and_then(|()| Ok(update.file.reloaded()?)).err();
    }
}
