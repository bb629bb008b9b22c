//! Reading and applying the arguments of `CONFIG SET`.

use carousel_protocol::resp::Argv;
use carousel_protocol::text::printable;

use super::foreign::{self, ForeignSetting};
use super::scope::REQUIREPASS;
use super::{PasswordDigest, SettingSpec, Settings, password, table};

/// What a `CONFIG SET` asks for: names, as they were given, and values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SettingsChange(pub Vec<(String, String)>);

/// What Redis says of addresses that it cannot listen on.
pub const NOT_BOUND: &str = "Failed to bind to specified addresses.";

const WARNING_CHARS_MAX: usize = 512;

impl SettingsChange {
    /// Checks the names, but not yet the values. The error is the reply for the first problem.
    pub fn read(argv: Argv<'_>) -> Result<Self, String> {
        let mut changes: Vec<(String, String)> = Vec::new();
        let mut targets = Vec::new();
        for i in (2..argv.len()).step_by(2) {
            let name = String::from_utf8_lossy(argv.get(i)).into_owned();
            let target = Target::find(&name).ok_or_else(|| {
                format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'")
            })?;
            if let Some(why) = target.fixed() {
                return Err(Self::failed(&name, why));
            }
            if targets.contains(&target.name()) {
                return Err(Self::failed(&name, "duplicate parameter"));
            }
            targets.push(target.name());
            let value = match std::str::from_utf8(argv.get(i + 1)) {
                _ if foreign::is_secret(argv.get(i)) => password::to_text(argv.get(i + 1)),
                Ok(text) => text.into(),
                Err(_) => return Err(Self::failed(&name, "argument must be UTF-8")),
            };
            changes.push((name, value));
        }
        Ok(Self(changes))
    }

    /// Makes the change in `settings`.
    ///
    /// # Errors
    /// The text of an error reply; some of the change is in `settings` then.
    pub fn apply(&self, settings: &mut Settings) -> Result<(), String> {
        self.0.iter().try_for_each(|(name, value)| {
            let target = Target::find(name).expect("found when it was read");
            target.set(settings, value).map_err(|why| match target.name() {
                // Clients know Redis' words.
                "bind" => Self::failed(name, &format!("{NOT_BOUND} {why}")),
                _ => Self::failed(name, &why),
            })
        })
    }

    /// One line to log for each of its settings that has no effect. `settings` has the change.
    pub fn warnings(&self, settings: &Settings) -> impl Iterator<Item = String> {
        let lines =
            self.0.iter().filter_map(|(name, _)| foreign::warning(Target::find(name)?.name(), settings));
        // The values come from a client.
        lines.map(|line| printable(line.chars().take(WARNING_CHARS_MAX).collect::<String>()))
    }

    /// The first setting of the cluster secret that it names. Naming one reads both files again.
    pub fn secret_setting(&self) -> Option<&str> {
        let is_named = |name: &&str| {
            table::find(name).is_some_and(|spec| {
                ["cluster-secret-file", "cluster-second-secret-file"].contains(&spec.name)
            })
        };
        self.0.iter().map(|(name, _)| name.as_str()).find(is_named)
    }

    /// The error reply for a change that cannot be, perhaps because of the setting `name`.
    pub fn failed(name: &str, why: &str) -> String {
        format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")
    }
}

impl Settings {
    /// The present name of a setting that `CONFIG SET` can change, given any of its names.
    pub fn live_name(name: &str) -> Option<&'static str> {
        Target::find(name).filter(|target| target.fixed().is_none()).map(Target::name)
    }

    /// The names and values of all such settings.
    pub fn live_values(&self) -> Vec<(String, String)> {
        let own = table::TABLE.iter().map(|spec| (spec.name, spec.get(self)));
        let all = own.chain(self.foreign.iter().map(|(name, value)| (*name, value.clone())));
        all.filter(|(name, _)| Self::live_name(name).is_some())
            .map(|(name, value)| (name.into(), value))
            .collect()
    }

    /// The value of one such setting, in the form in which it is stored.
    pub fn stored_value(&self, name: &str) -> Option<String> {
        Some(match Target::find(name)? {
            Target::Own(spec) if spec.name == REQUIREPASS => PasswordDigest::encode(self.password.as_ref()),
            Target::Own(spec) => spec.get(self),
            Target::Foreign(setting) => setting.value(self).into(),
        })
    }

    /// Puts a stored value in force.
    ///
    /// # Errors
    /// As [`Self::set_live`].
    pub fn set_stored(&mut self, name: &str, value: &str) -> Result<(), String> {
        if name == REQUIREPASS {
            self.password = PasswordDigest::decode(value);
            return Ok(());
        }
        self.set_live(name, value).map(drop)
    }

    /// Changes one such setting. Returns its value as `CONFIG GET` shows it.
    ///
    /// # Errors
    /// What is wrong with the name or the value.
    pub fn set_live(&mut self, name: &str, value: &str) -> Result<String, String> {
        let target = Self::live_name(name).and_then(Target::find).ok_or("there is no such setting")?;
        target.set(self, value)?;
        Ok(match target {
            Target::Own(spec) => spec.get(self),
            Target::Foreign(setting) => setting.value(self).into(),
        })
    }
}

/// A setting of either kind.
#[derive(Clone, Copy)]
enum Target {
    Own(&'static SettingSpec),
    Foreign(&'static ForeignSetting),
}

impl Target {
    fn find(name: &str) -> Option<Self> {
        table::find(name).map(Self::Own).or_else(|| foreign::find(name).map(Self::Foreign))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Own(spec) => spec.name,
            Self::Foreign(setting) => setting.name,
        }
    }

    /// Why it cannot be changed, if it cannot.
    fn fixed(self) -> Option<&'static str> {
        match self {
            // Redis could change it, and does not by default.
            Self::Own(spec) if spec.name == "dir" => Some("can't set protected config"),
            Self::Own(spec) => (!spec.mutable).then_some("can't set immutable config"),
            Self::Foreign(setting) => setting.fixed,
        }
    }

    fn set(self, settings: &mut Settings, value: &str) -> Result<(), String> {
        match self {
            Self::Own(spec) => spec.set(settings, value),
            Self::Foreign(setting) => {
                settings.foreign.insert(setting.name, setting.read(value)?);
                Ok(())
            }
        }
    }
}
