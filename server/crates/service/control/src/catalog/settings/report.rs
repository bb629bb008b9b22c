//! Says where the values in force come from: in the log, and to `cluster-admin config get`.

use carousel_cluster::config::ClusterState;
use carousel_node::NodeView;
use carousel_protocol::admin::ClusterSettings;
use carousel_protocol::text::printable;
use carousel_settings::lasting::{Source, is_setting};
use carousel_settings::scope::{APPENDFSYNC, REQUIREPASS, is_storable};
use carousel_settings::{Settings, foreign, table};

use crate::run::Control;

impl Control {
    pub(super) fn report_settings(&self) -> ClusterSettings {
        let state = self.group.state().borrow().clone();
        let settings = self.view.settings();
        let defaults = Settings::default();
        let mut report = ClusterSettings::default();
        for name in all_names() {
            let is_default = || settings.stored_value(name) == defaults.stored_value(name);
            let present = Settings::live_name(name).filter(|name| is_storable(name));
            let source = match present {
                Some(present) => source_of(&self.view, &state, present),
                None => (!is_default()).then(|| "this node".into()),
            };
            report.sources.extend(source.map(|source| (name.into(), source)));
            report.storable.extend(present.map(|_| name.into()));
        }
        let of_cluster = state.settings.iter().filter(|(name, _)| is_setting(name));
        report.stored.extend(of_cluster.map(|(name, stored)| (name.clone(), stored.value.clone())));
        if state.cluster_id.is_none() {
            let lasting = self.view.lasting();
            let own = lasting.names().into_iter().filter(|name| lasting.source(name) == Source::Node);
            report.stored.extend(own.map(|name| (name.clone(), lasting.value(&name))));
        }
        report.stored.remove(REQUIREPASS);
        report
    }
}

fn all_names() -> impl Iterator<Item = &'static str> {
    let present =
        table::TABLE.iter().map(|spec| spec.name).chain(foreign::FOREIGN.iter().map(|setting| setting.name));
    present.chain(table::OLD_NAMES.iter().chain(foreign::OLD_NAMES).map(|(old, _)| *old))
}

/// Where the value in force comes from. `None` if it is the default.
fn source_of(view: &NodeView, state: &ClusterState, name: &str) -> Option<String> {
    let settings = view.settings();
    let lasting = view.lasting();
    if settings.stored_value(name) != Some(lasting.value(name)) {
        let source = match name {
            APPENDFSYNC if state.cluster_id.is_some() => "the strictest file",
            _ => "this node, until it restarts",
        };
        return Some(source.into());
    }
    Some(match lasting.source(name) {
        Source::Default => return None,
        Source::Line => "file or flags".into(),
        Source::Node => "stored on this node".into(),
        Source::Cluster => {
            let version = state.settings.get(name).map(|stored| stored.version);
            let last_edit = state.taken_lines.get(name).and_then(|taken| taken.last());
            match last_edit.filter(|taken| Some(taken.version) == version) {
                Some(taken) => {
                    format!("stored in the cluster, from the file of {}", state.address_of(taken.node))
                }
                None => "stored in the cluster".into(),
            }
        }
    })
}

fn shown(settings: &Settings, name: &str) -> String {
    match settings.stored_value(name).unwrap_or_default() {
        value if !value.is_empty() && foreign::is_secret(name.as_bytes()) => "(hidden)".into(),
        value => format!("'{}'", printable(value)),
    }
}

pub(super) fn log_change(view: &NodeView, name: &str) {
    tracing::info!("the cluster sets {} to {}", printable(name), shown(&view.settings(), name));
}

/// Logs the values in force of all settings that have a line or a change, and can be stored.
pub(crate) fn log_values(view: &NodeView) {
    let settings = view.settings();
    let names = view.lasting().names();
    let describe = |name: &String| {
        let source = source_of(view, &ClusterState::default(), name)?;
        Some(format!("{} {} ({source})", printable(name), shown(&settings, name)))
    };
    let values: Vec<_> = names.iter().filter_map(describe).collect();
    if !values.is_empty() {
        tracing::info!("settings in force: {}", values.join(", "));
    }
}
