//! Decides who may see the metrics and the console.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use base64::Engine;
use carousel_node::NodeView;
use carousel_node::users::AccessError;
use carousel_protocol::command_table::lookup;

use super::plain;

/// The socket that accepted a request's connection, and the other end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Listener {
    pub(super) is_loopback: bool,
    pub(super) client: SocketAddr,
}

/// The commands that a user must be allowed to run to see a page.
pub(super) type Commands = &'static [&'static [&'static str]];

pub(super) const FOR_METRICS: Commands = &[&["INFO"]];
pub(super) const FOR_CONSOLE: Commands = &[&["INFO"], &["CAROUSEL", "STATUS"], &["SLOWLOG", "GET"]];
/// It shows the names of keys.
pub(super) const FOR_TOP: Commands = &[&["CAROUSEL", "TOP"]];
pub(super) const FOR_PREFIXES: Commands = &[&["CAROUSEL", "PREFIXES"]];
/// All users get the same list, so they need the permission to see every key's name.
pub(super) const FOR_LOCKS: Commands = &[&["CAROUSEL", "LOCKS"], &["CAROUSEL", "TOP"]];

/// Why a request is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Denial {
    /// A loopback listener was reached under another name, as in DNS rebinding.
    ForeignHost,
    /// The listener is not on loopback, and the user has no password.
    NoPassword,
    /// The credentials are missing or wrong.
    Unauthenticated,
    /// The user may not run this command.
    Forbidden(&'static [&'static str]),
    /// `rename-command` has renamed or disabled this command.
    Disabled(&'static str),
}

/// Passes a request on if its user may run the commands.
pub(super) async fn guard(
    State((view, commands)): State<(Arc<NodeView>, Commands)>,
    Extension(listener): Extension<Listener>,
    request: Request,
    next: Next,
) -> Response {
    match check(&view, listener, commands, request.headers()) {
        Ok(()) => next.run(request).await,
        Err(Denial::ForeignHost) => plain(
            StatusCode::FORBIDDEN,
            "This port is on loopback, but the Host header names another machine. Use localhost or 127.0.0.1.",
        ),
        Err(Denial::NoPassword) => challenge(
            "admin-bind is not a loopback address, so this page needs a user with a password. Set requirepass or add a user.",
        ),
        Err(Denial::Unauthenticated) => {
            challenge("Missing or wrong user name or password. With requirepass, the user is 'default'.")
        }
        Err(Denial::Forbidden(command)) => plain(
            StatusCode::FORBIDDEN,
            &format!("This page needs the permission to run {}.", command.join(" ")),
        ),
        Err(Denial::Disabled(name)) => plain(
            StatusCode::FORBIDDEN,
            &format!("This page needs the command {name}, which rename-command has renamed or disabled."),
        ),
    }
}

/// A response that makes a browser ask for credentials.
fn challenge(line: &str) -> Response {
    let mut response = plain(StatusCode::UNAUTHORIZED, line);
    let scheme = HeaderValue::from_static("Basic realm=\"Carousel\", charset=\"UTF-8\"");
    response.headers_mut().insert(header::WWW_AUTHENTICATE, scheme);
    response
}

fn check(view: &NodeView, listener: Listener, commands: Commands, headers: &HeaderMap) -> Result<(), Denial> {
    // Browsers always send the header.
    if listener.is_loopback && !headers.get_all(header::HOST).iter().all(names_loopback) {
        return Err(Denial::ForeignHost);
    }
    let credentials = credentials(headers);
    let credentials = credentials.as_ref().map(|(user, password)| (&user[..], &password[..]));
    if !listener.is_loopback && accepts_any_password(view, credentials.map_or(b"default", |(user, _)| user)) {
        return Err(Denial::NoPassword);
    }
    let client = format!("addr={} lib-name=http", listener.client);
    commands.iter().try_for_each(|command| {
        view.authorize(credentials, command, (&client, carousel_node::clock::now())).map_err(|error| {
            match error {
                AccessError::Unauthenticated => Denial::Unauthenticated,
                AccessError::Forbidden => Denial::Forbidden(command),
            }
        })?;
        match lookup(command[0].as_bytes()) {
            Some(spec) if view.renames.is_changed(spec) => Err(Denial::Disabled(spec.name)),
            _ => Ok(()),
        }
    })
}

/// Whether the user has `nopass`, and `requirepass` does not override that.
fn accepts_any_password(view: &NodeView, user: &[u8]) -> bool {
    view.acl.table.load().named(user).is_some_and(|account| match account.is_default() {
        true => view.is_open(),
        false => account.user.needs_no_password,
    })
}

/// Whether a `Host` header names this machine in a way that DNS cannot change. Any port is accepted, for tunnels.
fn names_loopback(host: &HeaderValue) -> bool {
    let Ok(authority) = Authority::try_from(host.as_bytes()) else { return false };
    let host = authority.host();
    host.eq_ignore_ascii_case("localhost")
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

/// The user and password of HTTP Basic authentication (RFC 7617). An empty user name stands for `default`.
fn credentials(headers: &HeaderMap) -> Option<(Vec<u8>, Vec<u8>)> {
    let (scheme, encoded) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = base64::engine::general_purpose::STANDARD.decode(encoded.trim()).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let user = if colon == 0 { b"default" } else { &decoded[..colon] };
    Some((user.to_vec(), decoded[colon + 1..].to_vec()))
}

#[cfg(test)]
mod tests {
    use carousel_settings::Settings;

    use super::*;

    #[test]
    fn beyond_loopback_a_password_must_be_set_and_given() {
        let view = carousel_node::testing::node();
        let ask = |credentials: Option<&str>| {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, HeaderValue::from_static("kv-1.example.test"));
            if let Some(credentials) = credentials {
                let encoded = base64::engine::general_purpose::STANDARD.encode(credentials);
                headers.insert(header::AUTHORIZATION, format!("Basic {encoded}").parse().unwrap());
            }
            check(
                &view,
                Listener { is_loopback: false, client: ([192, 0, 2, 1], 9).into() },
                FOR_CONSOLE,
                &headers,
            )
        };
        for credentials in [None, Some("default:anything"), Some(":")] {
            assert_eq!(ask(credentials), Err(Denial::NoPassword), "{credentials:?}");
        }
        let mut settings = Settings::default();
        settings.set_live("requirepass", "a:b").unwrap();
        view.settings.publish(settings);
        assert_eq!(ask(None), Err(Denial::Unauthenticated));
        assert_eq!(ask(Some("default:a")), Err(Denial::Unauthenticated));
        assert_eq!(ask(Some("default:a:b")), Ok(()));
        let logged = view.acl.log.newest(9);
        assert_eq!((logged.len(), logged[0].count, &logged[0].event.user[..]), (1, 1, &b"default"[..]));
        assert!(logged[0].client.contains("addr=192.0.2.1:9"));
    }
}
