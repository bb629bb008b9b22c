//! `CAROUSEL RECOVERCONFIG`: restarts the config group after the majority of its voters is lost for good.

use carousel_protocol::admin::ConfigRecovered;

use super::run::Control;

impl Control {
    pub(super) async fn recover_config(&self, _dry_run: bool) -> Result<ConfigRecovered, String> {
        Err("ERR this version cannot recover the config group".into())
    }
}
