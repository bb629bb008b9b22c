use carousel_protocol::Database;

use super::*;
use crate::config::testing::cluster_of_three;
use crate::config::{ConfigCommand, ConfigReply, DatabaseChange, PEER_VERSION, apply};

const HALF: u16 = SlotId::COUNT / 2;

fn enter(state: &mut ClusterState, entry: ChangeEntry) -> bool {
    let reply = apply(state, &ConfigCommand::ChangeDatabases(DatabaseChange::Online(entry)));
    !matches!(reply, ConfigReply::Refused(_))
}

fn change(state: &ClusterState) -> &ModeChange {
    state.databases.change.as_ref().unwrap()
}

fn advance(state: &mut ClusterState, transition: Transition) -> bool {
    enter(state, ChangeEntry::Advance(change(state).stage_at, transition))
}

fn steps(frontier: u16) -> [Transition; 5] {
    use Transition::{Copy, Freeze, Pause, Settle, Switch};
    [Copy([(1, frontier)].into()), Pause { limit_ms: 500 }, Freeze, Switch { revision: 7 }, Settle]
}

fn move_to(state: &mut ClusterState, frontier: u16) {
    steps(frontier).into_iter().for_each(|step| assert!(advance(state, step)));
}

/// A cluster that has begun to become standalone, with database 1.
fn begun() -> ClusterState {
    let mut state = cluster_of_three(2);
    apply(&mut state, &ConfigCommand::RaisePeerVersion(PEER_VERSION));
    let wanted = WantedModes {
        numbers: [1].into(),
        is_unsharded: true,
        is_standalone: Some(true),
        ..WantedModes::default()
    };
    assert!(enter(&mut state, ChangeEntry::Begin(wanted.clone(), ChangeOptions::default())));
    assert!(!enter(&mut state, ChangeEntry::Begin(wanted, ChangeOptions::default())));
    state
}

fn route(state: &ClusterState) -> Database {
    state.databases.route(Database::new(1).unwrap())
}

#[test]
fn the_ports_stand_for_one_server_from_the_first_switch_and_the_last_sweep_ends_the_change() {
    let mut state = begun();
    assert!(route(&state).is_sharded() && !state.databases.is_standalone);
    move_to(&mut state, HALF);
    assert!(route(&state).mixed().is_some() && state.databases.is_standalone);
    assert_eq!(state.databases.not_sharded(), [route(&state)]);
    move_to(&mut state, 0);
    assert!(route(&state).home().is_some() && !state.databases.is_changing());
    assert_eq!(state.databases.revision_floors[&1], 9);
}

#[test]
fn a_cancelled_change_goes_back_and_changes_the_ports_last() {
    let mut state = begun();
    move_to(&mut state, HALF);
    assert!(advance(&mut state, steps(0)[0].clone()));
    assert!(enter(&mut state, ChangeEntry::Cancel) && enter(&mut state, ChangeEntry::Cancel));
    assert!(advance(&mut state, Transition::Settle));
    move_to(&mut state, HALF + 1);
    assert!(state.databases.is_standalone);
    move_to(&mut state, SlotId::COUNT);
    assert!(state.databases.is_default() && !state.databases.is_standalone);
}

#[test]
fn no_late_step_of_an_interrupted_piece_takes_effect() {
    let interruptions = [Transition::Abandon, Transition::Reopen];
    for (done, interruption) in (2..4).flat_map(|done| interruptions.clone().map(|one| (done, one))) {
        let mut state = begun();
        steps(0)[..done].iter().for_each(|step| assert!(advance(&mut state, step.clone())));
        let stage_at = change(&state).stage_at;
        assert!(state.databases.is_paused(1) && advance(&mut state, interruption));
        assert!(state.databases.is_open_as(route(&state)) && !state.databases.is_frozen(1));
        // The piece may reach the same stage again.
        steps(0)[1..done].iter().for_each(|step| _ = advance(&mut state, step.clone()));
        assert!(steps(0).into_iter().all(|late| !enter(&mut state, ChangeEntry::Advance(stage_at, late))));
        assert!(route(&state).is_sharded());
    }
}

#[test]
fn a_new_epoch_prevents_the_switch() {
    let mut state = begun();
    steps(0)[..3].iter().for_each(|step| assert!(advance(&mut state, step.clone())));
    apply(&mut state, &ConfigCommand::TakeEpoch);
    assert!(!advance(&mut state, steps(0)[3].clone()) && !advance(&mut state, Transition::Settle));
    assert!(advance(&mut state, Transition::Abandon) && advance(&mut state, Transition::Settle));
    move_to(&mut state, 0);
    assert!(!state.databases.is_changing());
}

#[test]
fn a_standby_follows_layouts_and_carries_the_change_on_by_itself() {
    let mut source = begun();
    move_to(&mut source, HALF);
    let follow = ChangeEntry::Follow { homes: BTreeMap::new(), change: Some(change(&source).layout.clone()) };
    let mut standby = cluster_of_three(2);
    apply(&mut standby, &ConfigCommand::RaisePeerVersion(PEER_VERSION));
    assert!(enter(&mut standby, follow.clone()) && enter(&mut standby, follow));
    assert_eq!(route(&standby), route(&source));
    assert!(advance(&mut standby, Transition::Settle));
    move_to(&mut standby, 0);
    assert!(route(&standby).home().is_some() && !standby.databases.is_changing());
}

#[test]
fn a_standby_that_is_promoted_during_its_pause_keeps_its_layout() {
    let mut standby = cluster_of_three(2);
    apply(&mut standby, &ConfigCommand::RaisePeerVersion(PEER_VERSION));
    let homes = BTreeMap::from([(1, SlotId::new(7).unwrap())]);
    assert!(enter(&mut standby, ChangeEntry::Follow { homes, change: None }));
    let before = route(&standby);
    assert!(enter(&mut standby, ChangeEntry::PauseStandby { limit_ms: 1 }));
    assert!(standby.databases.is_paused(1) && route(&standby) == before);
    for transition in [Transition::Reopen, Transition::Abandon, Transition::Settle] {
        assert!(advance(&mut standby, transition) && !standby.databases.is_paused(1));
    }
    assert!(route(&standby) == before && !standby.databases.is_changing());
}

fn only(prefix: &str) -> Rule {
    Rule::Only(vec![prefix.into()])
}

fn course_to(rule: Rule) -> ChangeEntry {
    ChangeEntry::BeginCourse { numbers: [1].into(), rule, options: ChangeOptions::default() }
}

fn finish_change(state: &mut ClusterState) {
    move_to(state, change(state).goal());
}

/// A cluster whose database 1 has spread `cache:`, and has begun to spread `session:` instead.
fn on_course() -> ClusterState {
    let mut state = cluster_of_three(2);
    apply(&mut state, &ConfigCommand::RaisePeerVersion(PEER_VERSION));
    assert!(enter(&mut state, course_to(only("cache:"))));
    finish_change(&mut state);
    assert!(enter(&mut state, course_to(only("session:"))));
    assert!(!enter(&mut state, course_to(only("other:"))));
    state
}

#[test]
fn a_course_ends_with_its_rule_or_the_earlier_one_wherever_it_is_cancelled_and_resumed() {
    for (cancelled_at, resumed_at) in (0..5).flat_map(|first| (first..10).map(move |second| (first, second)))
    {
        let mut state = on_course();
        let began_at = state.databases.changing_since();
        let mut expected = only("session:");
        let mut pieces = 0;
        while state.databases.is_changing() {
            assert_eq!(state.databases.changing_since(), began_at);
            if pieces == cancelled_at {
                assert!(enter(&mut state, ChangeEntry::Cancel));
                expected = only("cache:");
            }
            if pieces == resumed_at {
                assert!(enter(&mut state, ChangeEntry::Resume));
                expected = only("session:");
            }
            let running = change(&state).clone();
            assert_eq!(running.is_cancelled, expected == only("cache:"));
            let is_halfway = running.layout.databases[&1].frontier == HALF;
            match state.databases.has_reached_goal() {
                true => assert!(advance(&mut state, Transition::Settle)),
                false => move_to(&mut state, if is_halfway { running.goal() } else { HALF }),
            }
            assert!(state.databases.is_changing() || running.has_ended_in(&state.databases));
            pieces += 1;
        }
        assert_eq!(*state.databases.rule_of(1), expected, "{cancelled_at}, {resumed_at}");
    }
}

#[test]
fn only_its_own_command_joins_a_course() {
    let state = on_course();
    let wanted = WantedModes { numbers: [1].into(), ..WantedModes::default() };
    assert!(state.leads_to(change(&state), &wanted, &only("session:")));
    assert!(!state.leads_to(change(&state), &wanted, &Rule::NONE));
}

#[test]
fn the_stored_entry_of_a_course_is_read() {
    let stored = b"\x0a\x01\x01\x00\x01\x02a:\x00\x00";
    assert_eq!(postcard::from_bytes(stored), Ok(course_to(only("a:"))));
}
