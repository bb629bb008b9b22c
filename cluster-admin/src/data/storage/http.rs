//! The HTTP client of buckets: hyper with OpenSSL, which is this program's only TLS library.

use std::error::Error;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper_openssl::client::legacy::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector as TcpConnector;
use hyper_util::rt::TokioExecutor;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use openssl::ssl::{SslConnector, SslMethod};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For a request and its whole reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

const NO_PLAIN_HTTP: &str = "the endpoint uses plain HTTP, which others can read and change. Use https://, or set AWS_ALLOW_HTTP, \
                             AZURE_ALLOW_HTTP or GOOGLE_ALLOW_HTTP to true";

#[derive(Debug)]
pub(super) struct Connector;

#[derive(Debug)]
struct Service {
    client: Client<HttpsConnector<TcpConnector>, HttpRequestBody>,
    allows_plain: bool,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut tcp = TcpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let tls = SslConnector::builder(SslMethod::tls_client())
            .and_then(|tls| HttpsConnector::with_connector(tcp, tls));
        let client = Client::builder(TokioExecutor::new()).build(tls.map_err(super::signing::failed)?);
        let allows_plain = options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        Ok(HttpClient::new(Service { client, allows_plain }))
    }
}

#[async_trait::async_trait]
impl HttpService for Service {
    /// It reads the whole reply, so that a request is also repeated if its reply breaks off. Callers ask for bounded ranges.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.uri().scheme_str() == Some("http") && !self.allows_plain {
            return Err(HttpError::new_boxed(HttpErrorKind::InvalidRequest, NO_PLAIN_HTTP.into()));
        }
        let exchange = async {
            let (head, body) = self.client.request(request).await.map_err(broken)?.into_parts();
            let body = Full::new(body.collect().await.map_err(broken)?.to_bytes());
            Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body.map_err(|never| match never {}))))
        };
        tokio::time::timeout(REQUEST_TIMEOUT, exchange).await.map_err(broken)?
    }
}

/// An error with all its causes, of the kind that is always repeated.
fn broken(error: impl Error + Send + Sync + 'static) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Request, format!("{:#}", anyhow::Error::new(error)).into())
}
