//! A command that changes nothing, and the reply that a manifest states for it.

use std::io;
use std::net::SocketAddr;

use carousel_protocol::resp::Reply;
use carousel_tests::{Raw, eventually, ok, same};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Debug, Deserialize)]
pub struct Probe {
    db: u16,
    words: Vec<String>,
    /// An error is `{"error": CODE}`, also that of a failed login.
    reply: Value,
    login: Option<Login>,
}

#[derive(Debug, Deserialize)]
struct Login {
    user: String,
    password: String,
}

impl Probe {
    /// Waits, because a node that has just started may still build its indexes, or lack the last config entries.
    pub async fn await_reply(&self, address: SocketAddr) {
        eventually(format!("{address} passes {self:?}"), async || {
            let reply = self.send(address).await.map_err(|error| error.to_string())?;
            same(&to_json(&reply), &self.reply).map_err(|_| format!("{reply:?}"))
        })
        .await;
    }

    async fn send(&self, address: SocketAddr) -> io::Result<Reply> {
        let mut raw = Raw::connect_to(address.ip(), address.port()).await?;
        if let Some(Login { user, password }) = &self.login {
            let reply = raw.try_call(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await?;
            if reply != ok() {
                return Ok(reply);
            }
        }
        if self.db != 0 {
            assert_eq!(raw.call(&format!("SELECT {}", self.db)).await, ok(), "{self:?}");
        }
        let words: Vec<_> = self.words.iter().map(String::as_bytes).collect();
        raw.try_call(&words).await
    }
}

fn to_json(reply: &Reply) -> Value {
    match reply {
        Reply::Simple(text) => json!(text),
        Reply::Bulk(bytes) => json!(String::from_utf8_lossy(bytes)),
        Reply::Integer(number) => json!(number),
        Reply::Null => Value::Null,
        Reply::Array(items) => items.iter().map(to_json).collect(),
        Reply::Error(text) => json!({ "error": text.split(' ').next() }),
        other => panic!("not a reply of RESP2: {other:?}"),
    }
}
