//! The modules that come with Redis 8 and Valkey, which stock files and Helm charts load by default.
//!
//! They only add data types and commands, so a node can run without them. Any other module may do something that the
//! operator relies on, such as authentication, and its `loadmodule` line stops the start.

use std::path::Path;

/// File names without `lib` and `.so`.
const BUNDLED: [&str; 9] = [
    "redisbloom",
    "redisearch",
    "redistimeseries",
    "rejson",
    "vectorset",
    "json",
    "search",
    "valkey_bloom",
    "valkeybloom",
];

/// How the names of their settings start.
const SETTING_PREFIXES: [&str; 7] = ["bf-", "cf-", "search-", "ts-", "bf.", "json.", "search."];

/// The warning for a directive that loads or configures one of these modules; `None` for any other directive.
pub(super) fn skipped(name: &str, values: &[String]) -> Option<String> {
    let name = name.to_ascii_lowercase();
    if SETTING_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
        return Some(format!("{name}: has no effect, modules are not supported"));
    }
    let path = values.first().filter(|_| name == "loadmodule")?;
    let stem = Path::new(path).file_stem()?.to_str()?;
    BUNDLED.contains(&stem.strip_prefix("lib").unwrap_or(stem)).then(|| {
        format!(
            "loadmodule {path}: has no effect, modules are not supported. JSON, the probabilistic types and search are built in"
        )
    })
}
