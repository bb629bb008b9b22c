//! The loop of one connection.

use std::io;
use std::time::Duration;

use carousel_protocol::resp::{Limits, Parsed, ReplyWriter, RequestParser};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::Sentinel;
use super::commands::Client;

const REQUEST_BYTES_MAX: usize = 64 * 1024;
const READ_BYTES: usize = 1024;
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

impl Sentinel {
    pub(super) async fn serve(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        mut client: Client,
    ) -> io::Result<()> {
        let limits = Limits { args_max: 1024, bulk_bytes_max: REQUEST_BYTES_MAX, ..Limits::default() };
        let mut parser = RequestParser::new(limits);
        let mut events = self.events.subscribe();
        let mut input = Vec::new();
        let mut ranges = Vec::new();
        while !client.is_closing {
            let mut out = Vec::new();
            match parser.parse(&input, &mut ranges) {
                Ok(Parsed::Complete { consumed }) => {
                    let args: Vec<_> = parser.argv(&input, &ranges).iter().collect();
                    if let [command, subcommand, name] = args[..]
                        && command.eq_ignore_ascii_case(b"SENTINEL")
                        && super::commands::subcommand_of(subcommand) == "MASTER"
                        && client.may_ask(&self.view.settings())
                    {
                        super::probe::await_verdict(&self.view, name).await;
                    }
                    client.execute(self, &args, &mut out);
                    input.drain(..consumed);
                }
                Ok(_) if input.len() > REQUEST_BYTES_MAX => {
                    return Err(io::Error::other("the request is too long"));
                }
                Ok(_) => {
                    input.reserve(READ_BYTES);
                    tokio::select! {
                        read = stream.read_buf(&mut input) => client.is_closing = read? == 0,
                        event = events.recv() => client.tell(&*event.map_err(io::Error::other)?, &mut out),
                    }
                }
                Err(error) => {
                    ReplyWriter::new(&mut out, client.version).protocol_error(&error);
                    client.is_closing = true;
                }
            }
            let write = async {
                stream.write_all(&out).await?;
                stream.flush().await
            };
            tokio::time::timeout(WRITE_TIMEOUT, write).await??;
        }
        stream.shutdown().await
    }
}
