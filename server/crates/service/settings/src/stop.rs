//! `shutdown-on-sigterm` and `shutdown-on-sigint`.

/// The options of `SHUTDOWN`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StopOptions {
    /// Whether to take a checkpoint. By default, a node without a log does if the setting `save` names any.
    pub save: Option<bool>,
    /// Stop even if the checkpoint fails.
    pub force: bool,
    /// Skip the hand-over.
    pub now: bool,
}

impl StopOptions {
    /// Reads the value of one of the settings.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(words: &[String]) -> Result<Self, &'static str> {
        let mut options = Self::default();
        for word in words {
            match &*word.to_ascii_lowercase() {
                "save" if options.save != Some(false) => options.save = Some(true),
                "nosave" if options.save != Some(true) => options.save = Some(false),
                "save" | "nosave" => {
                    return Err("shutdown options SAVE and NOSAVE can't be used simultaneously");
                }
                "now" => options.now = true,
                "force" => options.force = true,
                // A stop hands the slots over anyway.
                "default" | "failover" => {}
                "safe" => {
                    return Err("safe is not supported: a node stops even if no other can take its slots");
                }
                _ => {
                    return Err(
                        "argument(s) must be one of the following: default, save, nosave, now, force, failover",
                    );
                }
            }
        }
        Ok(options)
    }
}

pub(super) fn check_stop_options(words: &[String]) -> Result<(), &'static str> {
    StopOptions::parse(words).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_are_those_of_shutdown() {
        let parse = |text: &str| StopOptions::parse(&Vec::from_iter(text.split(' ').map(String::from)));
        assert_eq!(parse("default failover"), Ok(StopOptions::default()));
        assert_eq!(parse("SAVE force"), Ok(StopOptions { save: Some(true), force: true, now: false }));
        assert_eq!(parse("now nosave"), Ok(StopOptions { save: Some(false), force: false, now: true }));
        for wrong in ["save nosave", "nosave save", "safe", "later"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
