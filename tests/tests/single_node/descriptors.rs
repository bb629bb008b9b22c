//! A node that has no free file descriptor.
#![cfg(target_os = "linux")]

use carousel_tests::Server;
use carousel_tests::raw::ok;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

#[tokio::test]
async fn commands_that_need_random_bytes_work_without_a_free_descriptor() {
    let server = Server::start_new(&[]).await;
    let mut raw = server.raw().await;
    // The server has accepted the connection.
    raw.call("PING").await;
    let pid = Pid::from_raw(server.pid() as i32);
    let none = Rlimit { current: Some(0), ..getrlimit(Resource::Nofile) };
    let before = prlimit(pid, Resource::Nofile, none).unwrap();

    assert_eq!(raw.call_args(&[b"EVAL", b"return 1", b"0"]).await.as_integer(), Some(1));
    assert_eq!(raw.call("CLIENT TRACKING on").await, ok());
    assert_eq!(raw.text("ACL GENPASS").await.len(), 64);
    // The file of the users cannot be written.
    let refusal = raw.call("ACL SETUSER app on").await;
    assert!(refusal.as_error().is_some_and(|text| text.contains("open files")), "{refusal:?}");

    prlimit(pid, Resource::Nofile, before).unwrap();
    assert_eq!(raw.call("ACL SETUSER app on").await, ok());
}
