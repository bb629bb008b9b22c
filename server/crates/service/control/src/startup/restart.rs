//! Executes the program again in the same process, with the same arguments and the settings in force.
//!
//! No operator has asked for this restart. So it must not undo a `CONFIG SET`, least of all that of a password, and it must not
//! apply a settings file that has been edited for a later start. The files as they were read and the live settings travel in an
//! anonymous file, as standard input.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::{LazyLock, OnceLock};

use anyhow::{Context, anyhow};
use carousel_peer::secret::Secret;
use carousel_settings::scope::REQUIREPASS;
use carousel_settings::{Inputs, Invocation, Settings, hide_passwords, invoke_with};

use crate::platform;

/// Set if standard input has the live settings, as one line of JSON.
const HAS_SETTINGS: &str = "CAROUSEL_RESTARTED";

/// The arguments as they were given, before [`hide_password_arguments`].
static ARGUMENTS: LazyLock<Vec<OsString>> = LazyLock::new(|| std::env::args_os().collect());

/// What this process has started from.
static START: OnceLock<Handover> = OnceLock::new();

/// What one run of the program passes to the next.
#[derive(Clone, Default)]
struct Handover {
    live_values: Vec<(String, String)>,
    inputs: Inputs,
}

impl Handover {
    fn encode(&self) -> anyhow::Result<Vec<u8>> {
        Ok([serde_json::to_vec(&self.live_values)?, postcard::to_allocvec(&self.inputs)?].join(&b'\n'))
    }

    /// Errors are dropped, because they may quote a password.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
        let live_values = serde_json::from_slice(parts.next()?).ok()?;
        let inputs = postcard::from_bytes(parts.next()?).ok()?;
        Some(Self { live_values, inputs })
    }

    fn invoke(&mut self) -> anyhow::Result<Invocation> {
        let mut invocation = invoke_with(ARGUMENTS.iter().skip(1), &mut self.inputs)?;
        if let Invocation::Run(loaded) = &mut invocation {
            loaded.lines.is_repeated = !self.live_values.is_empty();
            let unchanged = loaded.settings.live_values();
            for (name, value) in self.live_values.iter().filter(|setting| !unchanged.contains(setting)) {
                let applied = loaded.settings.set_live(name, value);
                applied.map_err(|why| anyhow!("cannot keep {name} across the restart: {why}"))?;
            }
        }
        Ok(invocation)
    }
}

/// Reads the command line and its files, or after a restart the settings from before.
///
/// # Errors
/// They cannot be read or applied.
pub fn read_settings() -> anyhow::Result<Invocation> {
    let mut start = Handover::default();
    if std::env::var_os(HAS_SETTINGS).is_some() {
        let failed = "cannot read the settings from before the restart";
        start = Handover::decode(&platform::read_input_file().context(failed)?).context(failed)?;
    }
    let invocation = start.invoke()?;
    START.get_or_init(|| start);
    Ok(invocation)
}

/// Overwrites the passwords among the arguments, which every account of the machine can read in the process list.
///
/// # Errors
/// The system does not allow it.
pub fn hide_password_arguments() -> io::Result<()> {
    let mut command_line = Vec::new();
    for argument in ARGUMENTS.iter() {
        command_line.extend(argument.as_encoded_bytes());
        command_line.push(0);
    }
    if hide_passwords(&mut command_line) { platform::replace_command_line(&command_line) } else { Ok(()) }
}

/// A restart whose settings are known to load.
pub(crate) struct Restart(File);

impl Restart {
    /// `settings` may be `None` before the node has served.
    pub(crate) fn prepare(settings: Option<&Settings>) -> anyhow::Result<Self> {
        let mut handover = START.get().context("this process has not read its own settings")?.clone();
        if let Some(settings) = settings {
            handover.live_values = settings.live_values();
            // The node's record has the password in force, of which this is at most the text.
            handover.live_values.retain(|(name, _)| name != REQUIREPASS);
            check_named_files(settings)?;
        }
        handover.invoke()?;
        let mut file = platform::anonymous_file("settings")?;
        file.write_all(&handover.encode()?)?;
        Ok(Self(file))
    }

    /// If the restart fails, the process exits and leaves it to the supervisor.
    pub(crate) fn execute(self) -> ! {
        let execute = |program| -> io::Result<()> {
            let mut args = ARGUMENTS.iter().cloned();
            let name = args.next().unwrap_or_default();
            Err(Command::new(program)
                .arg0(name)
                .args(args)
                .stdin(self.0.try_clone()?)
                .env(HAS_SETTINGS, "1")
                .exec())
        };
        // The second works even if an upgrade has replaced the file, but renames the process.
        let programs = std::env::current_exe().into_iter().chain(platform::RUNNING_PROGRAM.map(Into::into));
        let errors: Vec<_> = programs.filter_map(|program| execute(program).err()).collect();
        tracing::error!(?errors, "this node cannot restart itself: start it again");
        std::process::exit(1)
    }
}

/// The next start reads the secret, the users and the certificates again.
fn check_named_files(settings: &Settings) -> anyhow::Result<()> {
    let live_values = settings.live_values();
    let of_tls = live_values.iter().filter(|(name, _)| name.starts_with("tls-") && name.ends_with("-file"));
    let paths = of_tls.map(|(_, path)| path).chain([
        &settings.cluster_secret_file,
        &settings.cluster_second_secret_file,
        &settings.aclfile,
    ]);
    for path in paths.filter(|path| !path.is_empty()) {
        let is_readable = std::path::Path::new(path).is_file() && File::open(path).is_ok();
        anyhow::ensure!(is_readable, "{path} cannot be read again");
    }
    Secret::from_settings(&settings.cluster_secret_file, &settings.cluster_second_secret_file)
        .map_err(anyhow::Error::msg)?;
    settings.load_tls(false).map_err(anyhow::Error::msg)?;
    crate::catalog::users::files::declared(settings)?;
    Ok(())
}
