//! The node that a prompt talks to: it is followed through redirections, and connected to again when it was lost.

use anyhow::{Context as _, Result, anyhow, bail};
use carousel_client::{Address, ConnectOptions, Connection, Redirect, Reply, RequestError};
use tokio::sync::mpsc;

use crate::connect::ask::Target;

/// Redirections of one command that are followed. Slots move one hop at a time, so a longer chain means that nodes
/// disagree for the moment.
const REDIRECTS_MAX: usize = 8;

/// What `cli`'s options say about talking to nodes.
#[derive(Debug, Clone)]
pub struct Manners {
    /// Greet with `HELLO 3`.
    pub resp3: bool,
    /// The database that commands mean, as `SELECT` has it.
    pub database: u32,
    /// Go where `MOVED` and `ASK` point.
    pub follow: bool,
    /// Where pushes go.
    pub pushes: Option<mpsc::Sender<Vec<Reply>>>,
}

/// See the module.
#[derive(Debug)]
pub struct Session {
    target: Target,
    manners: Manners,
    connection: Option<Connection>,
    /// `MULTI` is open.
    pub(super) is_queueing: bool,
    /// Of each command that `MULTI` has queued, the database that it selects: that counts once `EXEC` has done it.
    queued: Vec<Option<u32>>,
}

/// How a command ended.
#[derive(Debug, PartialEq)]
pub enum Answer {
    /// With this reply, which may be an error.
    Reply(Reply),
    /// With the connection, as `SHUTDOWN` does.
    Gone,
}

impl Session {
    /// Not connected yet.
    pub fn new(target: Target, manners: Manners) -> Self {
        Self { target, manners, connection: None, is_queueing: false, queued: Vec::new() }
    }

    /// The node at which the next command arrives.
    pub fn node(&self) -> &Address {
        &self.target.node
    }

    /// The database that the next command means.
    pub fn database(&self) -> u32 {
        self.manners.database
    }

    /// Is there a connection, as far as is known?
    pub fn is_connected(&self) -> bool {
        self.connection.as_ref().is_some_and(|connection| !connection.is_closed())
    }

    /// Connects unless that is done.
    ///
    /// # Errors
    /// One line.
    pub async fn connect(&mut self) -> Result<()> {
        self.connected(&Greeting::default()).await.map(|_| ())
    }

    /// Gives up whatever is under way.
    pub fn disconnect(&mut self) {
        self.connection = None;
        self.is_queueing = false;
        self.queued.clear();
    }

    /// Sends a command, connecting first where there is no connection; goes on to other nodes as they say, and tells
    /// `heard` of each. A transaction goes where its first command is sent; one that has queued something stays, and its `EXEC` says that it
    /// came to nothing.
    ///
    /// # Errors
    /// One line: no connection, or one that broke, and then whether the command may have been executed.
    pub async fn ask(&mut self, command: &[Vec<u8>], mut heard: impl FnMut(&Redirect)) -> Result<Answer> {
        let words: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let typed = Greeting::of(&words);
        let mut answer = self.send(&words, &typed).await?;
        let mut from = self.target.node.clone();
        for _ in 0..REDIRECTS_MAX {
            let Some(redirect) = self.redirect(&answer, &from) else { break };
            let is_queueing = self.is_queueing;
            if is_queueing && (redirect.ask || !self.queued.is_empty()) {
                break;
            }
            heard(&redirect);
            from = redirect.to.clone();
            answer = if redirect.ask {
                self.send_asking(&redirect, &words).await?
            } else {
                self.move_to(&redirect).await?;
                if is_queueing {
                    self.send(&[b"MULTI"], &Greeting::default()).await?;
                    self.is_queueing = true;
                }
                self.send(&words, &typed).await?
            };
        }
        if let Answer::Reply(reply) = &answer {
            self.learn(typed, words[0], reply);
        }
        Ok(answer)
    }

    /// Sends a command that is answered for as long as the connection lasts; [`Self::disconnect`] it afterwards. Returns the
    /// first reply, and where the others come.
    ///
    /// # Errors
    /// As [`Self::ask`].
    pub async fn follow(&mut self, command: &[Vec<u8>]) -> Result<(Reply, mpsc::Receiver<Reply>)> {
        let words: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let followed = self.connected(&Greeting::default()).await?.follow(&words).await;
        followed.map_err(|error| broken(&self.target.node, &error))
    }

    fn redirect(&self, answer: &Answer, from: &Address) -> Option<Redirect> {
        match answer {
            Answer::Reply(Reply::Error(text)) if self.manners.follow => Redirect::parse(text, from),
            Answer::Reply(_) | Answer::Gone => None,
        }
    }

    /// A login, protocol or database that was accepted also holds for the connections to come.
    fn learn(&mut self, typed: Greeting, name: &[u8], reply: &Reply) {
        let is = |own: &str| name.eq_ignore_ascii_case(own.as_bytes());
        if is("EXEC") || is("DISCARD") || is("RESET") {
            self.is_queueing = false;
            let queued = std::mem::take(&mut self.queued);
            if let (true, Reply::Array(replies)) = (is("EXEC"), reply) {
                let mut done =
                    queued.into_iter().zip(replies).filter(|(_, reply)| reply.as_error().is_none());
                let last = done.rfind(|(database, _)| database.is_some()).and_then(|(database, _)| database);
                self.manners.database = last.unwrap_or(self.manners.database);
            }
        }
        if reply.as_error().is_some() {
            return;
        }
        self.is_queueing |= is("MULTI");
        if matches!(reply, Reply::Simple(text) if text == "QUEUED") {
            self.queued.push(typed.database);
        } else if let Some(database) = typed.database {
            self.manners.database = database;
        }
        if typed.password.is_some() {
            self.target = typed.applied_to(&self.target);
        }
        if let Some(resp3) = typed.resp3 {
            self.manners.resp3 = resp3;
        }
    }

    async fn send(&mut self, words: &[&[u8]], typed: &Greeting) -> Result<Answer> {
        let reply = match self.connected(typed).await?.request(words).await {
            // The connection was lost while nobody looked: nothing was sent, so this is no repetition.
            Err(RequestError::NotSent { .. }) => {
                let is_queueing = self.is_queueing;
                self.disconnect();
                if is_queueing {
                    bail!("the connection was lost, and with it the transaction: nothing of it was executed");
                }
                self.connected(typed).await?.request(words).await
            }
            reply => reply,
        };
        if reply.is_err() {
            self.disconnect();
        }
        match reply {
            Ok(reply) => Ok(Answer::Reply(reply)),
            Err(RequestError::Unknown { .. }) if words[0].eq_ignore_ascii_case(b"SHUTDOWN") => {
                Ok(Answer::Gone)
            }
            Err(error) => Err(broken(&self.target.node, &error)),
        }
    }

    /// Only this command goes there: the slot is still on its way.
    async fn send_asking(&self, redirect: &Redirect, words: &[&[u8]]) -> Result<Answer> {
        let target = self.target.at(redirect.to.clone());
        let connection =
            self.open(&target, self.manners.database).await.with_context(|| sent_on(redirect))?;
        let reply = connection.request_asking(words).await;
        reply.map(Answer::Reply).map_err(|error| broken(&redirect.to, &error))
    }

    /// Stays where it is if there is no connection to be had.
    async fn move_to(&mut self, redirect: &Redirect) -> Result<()> {
        let target = self.target.at(redirect.to.clone());
        let connection =
            self.open(&target, self.manners.database).await.with_context(|| sent_on(redirect))?;
        self.target = target;
        self.connection = Some(connection);
        Ok(())
    }

    /// The connection, made unless there is one. A node that wants a password takes no connection without one, so `AUTH`
    /// makes one with its own; and a database that is refused is left with `SELECT`.
    async fn connected(&mut self, typed: &Greeting) -> Result<&Connection> {
        if !self.is_connected() {
            let target = typed.applied_to(&self.target);
            self.disconnect();
            let database = typed.database.unwrap_or(self.manners.database);
            self.connection = Some(self.open(&target, database).await?);
        }
        Ok(self.connection.as_ref().expect("just made"))
    }

    /// Every connection begins at database 0, whatever was selected on the one before it.
    async fn open(&self, target: &Target, database: u32) -> Result<Connection> {
        let Manners { resp3, pushes, .. } = self.manners.clone();
        let connection =
            target.connect_with(&ConnectOptions { resp3, pushes, ..target.connect_options() }).await?;
        if database != 0 {
            let reply = connection.request(&[b"SELECT", database.to_string().as_bytes()]).await;
            if let Reply::Error(text) = reply.map_err(|error| broken(&target.node, &error))? {
                bail!("{} does not select database {database}: {text}", target.node);
            }
        }
        Ok(connection)
    }
}

fn sent_on(redirect: &Redirect) -> String {
    format!("sent on to the node of slot {}", redirect.slot)
}

fn broken(node: &Address, error: &RequestError) -> anyhow::Error {
    match error {
        RequestError::NotSent { why } => anyhow!("{node} broke the connection ({why}); nothing was sent"),
        RequestError::Unknown { why } => anyhow!(
            "{node} broke the connection ({why}): whether the command took effect is not known; look before you send \
             it again"
        ),
    }
}

/// What an `AUTH`, `HELLO`, `SELECT` or `RESET` asks for.
#[derive(Debug, Default, PartialEq)]
struct Greeting {
    /// `None` for `default`.
    user: Option<String>,
    password: Option<String>,
    resp3: Option<bool>,
    database: Option<u32>,
}

impl Greeting {
    /// The target with this login, if it has one.
    fn applied_to(&self, target: &Target) -> Target {
        let Some(password) = self.password.clone() else { return target.clone() };
        let node = match self.user.as_deref().or(target.node.user().map(|_| "default")) {
            Some(user) => target.node.clone().with_user(user),
            None => target.node.clone(),
        };
        Target::new(node, Some(password))
    }

    fn of(words: &[&[u8]]) -> Self {
        let is = |index: usize, name: &str| {
            words.get(index).is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
        };
        let text = |word: &[u8]| String::from_utf8(word.to_vec()).ok();
        let login = |user: &[u8], password: &[u8]| Self {
            user: text(user).filter(|user| user != "default"),
            password: text(password),
            ..Self::default()
        };
        match words {
            [_, password] if is(0, "AUTH") => login(b"default", password),
            [_, user, password] if is(0, "AUTH") => login(user, password),
            [_, version, rest @ ..] if is(0, "HELLO") => {
                let auth = rest.windows(3).find(|auth| auth[0].eq_ignore_ascii_case(b"AUTH"));
                Self {
                    resp3: Some(*version == b"3"),
                    ..auth.map(|auth| login(auth[1], auth[2])).unwrap_or_default()
                }
            }
            [_, database] if is(0, "SELECT") => {
                Self { database: text(database).and_then(|text| text.parse().ok()), ..Self::default() }
            }
            [_] if is(0, "RESET") => Self { resp3: Some(false), database: Some(0), ..Self::default() },
            _ => Self::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use carousel_client::mock::{Act, MockServer, dead_address, listener};

    fn session(server: &MockServer, follow: bool) -> Session {
        let target = Target::new(server.address().clone(), None);
        Session::new(target, Manners { resp3: false, database: 0, follow, pushes: None })
    }

    fn words(line: &str) -> Vec<Vec<u8>> {
        line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
    }

    async fn ask(session: &mut Session, line: &str) -> String {
        match session.ask(&words(line), |_| {}).await {
            Ok(Answer::Reply(reply)) => format!("{reply:?}"),
            Ok(Answer::Gone) => "gone".into(),
            Err(error) => format!("{error:#}"),
        }
    }

    #[tokio::test]
    async fn moved_is_followed_and_stayed_at_while_ask_is_for_one_command() {
        let (to, there) = listener().await;
        let there_now = MockServer::on(to, |_| Act::bulk(b"there"));
        let moved = format!("MOVED 866 {there}");
        let ask_there = format!("ASK 866 {there}");
        let here = MockServer::start(move |seen| match seen.words.as_str() {
            "GET moved" => Act::error(&moved),
            "GET asked" => Act::error(&ask_there),
            _ => Act::bulk(b"here"),
        })
        .await;
        let mut session = session(&here, true);
        let mut heard = Vec::new();
        let mut hear = |redirect: &Redirect| heard.push((redirect.ask, redirect.slot.get()));
        session.ask(&words("GET asked"), &mut hear).await.unwrap();
        assert_eq!(there_now.seen()[0].words, "ASKING");
        assert_eq!(session.node(), here.address());
        session.ask(&words("GET moved"), &mut hear).await.unwrap();
        assert_eq!(session.node(), there_now.address());
        assert_eq!(heard, [(true, 866), (false, 866)]);
        assert_eq!(there_now.count("ASKING"), 1);
        session.ask(&words("GET k"), |_| {}).await.unwrap();
        assert_eq!(here.count("GET k"), 0);
    }

    #[tokio::test]
    async fn a_transaction_goes_where_its_first_command_belongs_and_no_further() {
        let queues =
            |words: &str| if words == "MULTI" { Act::ok() } else { Act::Raw(b"+QUEUED\r\n".to_vec()) };
        let (to, there) = listener().await;
        let there_now = MockServer::on(to, move |seen| match seen.words.as_str() {
            "SET elsewhere v" => Act::error("MOVED 1 127.0.0.1:1"),
            words => queues(words),
        });
        let moved = format!("MOVED 866 {there}");
        let here = MockServer::start(move |seen| match seen.words.as_str() {
            "MULTI" => Act::ok(),
            _ => Act::error(&moved),
        })
        .await;
        let mut session = session(&here, true);
        ask(&mut session, "MULTI").await;
        assert_eq!(ask(&mut session, "SET k v").await, r#"Simple("QUEUED")"#);
        let said: Vec<_> = there_now.seen().into_iter().map(|seen| seen.words).collect();
        assert_eq!(said, ["MULTI", "SET k v"]);
        assert!(ask(&mut session, "SET elsewhere v").await.contains("MOVED 1"));
        assert_eq!(session.node(), there_now.address());
    }

    #[tokio::test]
    async fn redirections_are_shown_where_they_are_not_to_be_followed_and_where_they_do_not_end() {
        let (socket, node) = listener().await;
        let moved = format!("MOVED 1 {node}");
        let server = MockServer::on(socket, move |_| Act::error(&moved));
        let mut still = session(&server, false);
        assert!(ask(&mut still, "GET k").await.contains("MOVED 1"));
        assert_eq!(server.count("GET k"), 1);
        let mut follows = session(&server, true);
        assert!(ask(&mut follows, "GET k").await.contains("MOVED 1"));
        assert_eq!(server.count("GET k"), 1 + 1 + REDIRECTS_MAX);
    }

    #[tokio::test]
    async fn a_redirection_to_a_dead_node_names_it_and_leaves_the_session_where_it_was() {
        let dead = dead_address();
        let moved = format!("MOVED 1 {dead}");
        let server = MockServer::start(move |_| Act::error(&moved)).await;
        let mut session = session(&server, true);
        let said = ask(&mut session, "GET k").await;
        let expected =
            format!("sent on to the node of slot 1: cannot connect to {dead}: connection refused; ");
        assert!(said.starts_with(&expected), "{said}");
        assert_eq!(session.node(), server.address());
        assert!(session.is_connected());
    }

    #[tokio::test]
    async fn a_connection_that_breaks_is_told_and_made_anew_for_the_next_command() {
        let server = MockServer::start(|seen| match seen.words.as_str() {
            "GET k" => Act::bulk(b"v"),
            _ => Act::Drop,
        })
        .await;
        let mut session = session(&server, true);
        let said = ask(&mut session, "INCR k").await;
        assert!(
            said.contains("broke the connection (closed by the server): whether the command took"),
            "{said}"
        );
        assert!(!session.is_connected());
        assert!(ask(&mut session, "GET k").await.starts_with("Bulk"));
        assert_eq!(ask(&mut session, "shutdown nosave").await, "gone", "that is its answer");
    }

    #[tokio::test]
    async fn what_was_typed_to_log_in_holds_for_later_connections() {
        let server = MockServer::start(|seen| match seen.words.as_str() {
            "AUTH right" | "HELLO 3 AUTH default right" => Act::ok(),
            "DROP" => Act::Drop,
            words if words.starts_with("AUTH") => Act::error("WRONGPASS invalid username-password pair"),
            _ => Act::bulk(b"v"),
        })
        .await;
        let mut session = session(&server, true);
        let said = ask(&mut session, "AUTH wrong").await;
        assert!(said.contains("WRONGPASS"), "{said}");
        assert_eq!(ask(&mut session, "AUTH right").await, r#"Simple("OK")"#);
        ask(&mut session, "DROP").await;
        ask(&mut session, "GET k").await;
        assert_eq!(
            server.count("AUTH right"),
            3,
            "for its connection, as typed, and for the second connection"
        );
        ask(&mut session, "HELLO 3 AUTH default right").await;
        ask(&mut session, "DROP").await;
        ask(&mut session, "GET k").await;
        assert_eq!(server.count("HELLO 3 AUTH default right"), 2);
    }

    #[tokio::test]
    async fn the_selected_database_holds_for_later_connections_and_for_other_nodes() {
        let (to, there) = listener().await;
        let there_now = MockServer::on(to, |_| Act::bulk(b"there"));
        let moved = format!("MOVED 866 {there}");
        let server = MockServer::start(move |seen| match seen.words.as_str() {
            "DROP" => Act::Drop,
            "GET moved" => Act::error(&moved),
            "SELECT 99" => Act::error("ERR DB index is out of range"),
            _ => Act::ok(),
        })
        .await;
        let mut session = session(&server, true);
        ask(&mut session, "select 3").await;
        ask(&mut session, "SELECT 99").await;
        assert_eq!(session.database(), 3, "the other was refused");
        ask(&mut session, "DROP").await;
        ask(&mut session, "GET k").await;
        assert_eq!(server.count("SELECT 3"), 2, "at the start of each connection");
        ask(&mut session, "GET moved").await;
        assert_eq!(there_now.count("SELECT 3"), 1);
        ask(&mut session, "RESET").await;
        assert_eq!(session.database(), 0);
    }

    #[tokio::test]
    async fn a_database_that_is_refused_can_be_left() {
        let server = MockServer::start(|seen| match seen.words.as_str() {
            "SELECT 99" => Act::error("ERR DB index is out of range"),
            _ => Act::ok(),
        })
        .await;
        let mut session = session(&server, true);
        session.manners.database = 99;
        let said = ask(&mut session, "GET k").await;
        assert!(said.ends_with("does not select database 99: ERR DB index is out of range"), "{said}");
        assert_eq!(server.count("GET k"), 0, "never in another database");
        assert_eq!(ask(&mut session, "SELECT 0").await, r#"Simple("OK")"#);
        ask(&mut session, "GET k").await;
        assert_eq!(server.count("GET k"), 1);
    }

    #[test]
    fn a_database_selected_in_a_transaction_counts_once_that_was_executed() {
        let target = Target::new("h:1".parse().unwrap(), None);
        let manners = Manners { resp3: false, database: 0, follow: true, pushes: None };
        let mut session = Session::new(target, manners);
        let queued = Reply::Simple("QUEUED".into());
        let select = || Greeting::of(&[b"SELECT", b"5"]);
        for (end, reply, database) in [
            ("DISCARD", Reply::Simple("OK".into()), 0),
            ("EXEC", Reply::Null, 0),
            ("EXEC", Reply::Array(vec![Reply::Simple("OK".into())]), 5),
        ] {
            session.learn(select(), b"SELECT", &queued);
            assert_eq!(session.database(), 0);
            session.learn(Greeting::default(), end.as_bytes(), &reply);
            assert_eq!(session.database(), database, "{end}");
        }
        for database in [&b"6"[..], b"99"] {
            session.learn(Greeting::of(&[b"SELECT", database]), b"SELECT", &queued);
        }
        let replies = vec![Reply::Simple("OK".into()), Reply::Error("ERR DB index is out of range".into())];
        session.learn(Greeting::default(), b"EXEC", &Reply::Array(replies));
        assert_eq!(session.database(), 6);
        session.learn(select(), b"SELECT", &queued);
        session.learn(Greeting::of(&[b"RESET"]), b"RESET", &Reply::Simple("RESET".into()));
        session.learn(Greeting::default(), b"EXEC", &Reply::Array(vec![Reply::Simple("OK".into())]));
        assert_eq!(session.database(), 0, "nothing was queued any more");
    }

    #[test]
    fn logins_are_recognised_in_all_their_forms() {
        let of = |line: &str| {
            let words = words(line);
            let greeting = Greeting::of(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
            (greeting.password, greeting.resp3)
        };
        let secret = || Some("secret".to_owned());
        assert_eq!(of("auth secret"), (secret(), None));
        assert_eq!(of("AUTH default secret"), (secret(), None));
        assert_eq!(of("AUTH alice secret"), (secret(), None));
        assert_eq!(Greeting::of(&[b"AUTH", b"alice", b"secret"]).user.as_deref(), Some("alice"));
        assert_eq!(of("HELLO 3"), (None, Some(true)));
        assert_eq!(of("hello 2 setname x auth default secret"), (secret(), Some(false)));
        assert_eq!(of("HELLO 3 AUTH alice secret"), (secret(), Some(true)));
        assert_eq!(of("GET auth"), (None, None));
    }
}
