//! The connection context: how to secure and authenticate a connection.

use std::{fmt, io};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use tokio::net::TcpStream;

use super::tls::{Stream, Tls};
use crate::{
    args::{Cli, Side, SourceServer},
    error::CliResult,
};

/// The TLS settings and credentials for the Quoris cluster, or for an external server.
#[derive(Clone)]
pub struct Connector {
    pub side: Side,
    user: Option<String>,
    password: Option<String>,
    tls: Option<Tls>,
    client_name: Option<&'static str>,
}

impl fmt::Debug for Connector {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Connector").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Connector {
    /// Returns the connector for Quoris nodes. Fails if a TLS file is unusable.
    pub fn new(cli: &Cli) -> CliResult<Self> {
        let (user, password) = (cli.user.clone(), cli.password.as_deref().map(str::to_owned));
        let tls = Tls::load(&cli.tls)?;
        Ok(Self { side: Side::Cluster, user, password, tls, client_name: None })
    }

    #[must_use]
    pub fn with_client_name(self, name: &'static str) -> Self {
        Self { client_name: Some(name), ..self }
    }

    /// Returns a connector that does not authenticate.
    pub fn without_credentials(&self) -> Self {
        Self { user: None, password: None, ..self.clone() }
    }

    /// Returns a connector for a Redis or Valkey server, which shares only the TLS settings.
    pub fn for_external(&self, user: Option<&str>, password: Option<&str>) -> Self {
        let (user, password) = (user.map(str::to_owned), password.map(str::to_owned));
        Self { side: Side::Redis, user, password, tls: self.tls.clone(), client_name: None }
    }

    pub fn for_source(&self, source: &SourceServer) -> Self {
        self.for_external(source.source_user.as_deref(), source.source_password.as_deref())
    }

    pub fn is_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.applies_to(self.side))
    }

    /// Performs the TLS handshake with `host`, or returns the plain stream if TLS is off.
    pub async fn secure(&self, stream: TcpStream, host: &str) -> io::Result<Box<dyn Stream>> {
        match &self.tls {
            Some(tls) if self.is_tls() => tls.handshake(stream, host).await,
            _ => Ok(Box::new(stream)),
        }
    }

    /// Returns the credentials as a header line of HTTP basic authentication, if there are any.
    pub fn basic_auth_header(&self) -> Option<String> {
        self.auth_command()?;
        let user = self.user.as_deref().unwrap_or("default");
        let credentials = format!("{user}:{}", self.password.as_deref().unwrap_or_default());
        Some(format!("Authorization: Basic {}\r\n", BASE64_STANDARD.encode(credentials)))
    }

    /// Returns the `AUTH` command to send after connecting, if one is needed.
    pub fn auth_command(&self) -> Option<Vec<&str>> {
        build_auth_command(self.user.as_deref(), self.password.as_deref())
    }

    /// Like [`Connector::auth_command`], but also sets the client name. `HELLO` needs no permission
    /// for that.
    pub fn login_command(&self) -> Option<Vec<&str>> {
        let Some(name) = self.client_name else { return self.auth_command() };
        let user = self.user.as_deref().unwrap_or("default");
        let credentials = ["AUTH", user, self.password.as_deref().unwrap_or_default()];
        let credentials = if self.auth_command().is_some() { &credentials[..] } else { &[] };
        Some([&["HELLO", "2", "SETNAME", name], credentials].concat())
    }
}

fn build_auth_command<'a>(
    user: Option<&'a str>,
    password: Option<&'a str>,
) -> Option<Vec<&'a str>> {
    match (user, password) {
        // A `nopass` user accepts any password.
        (Some(user), password) => Some(vec!["AUTH", user, password.unwrap_or_default()]),
        (None, Some(password)) => Some(vec!["AUTH", password]),
        (None, None) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::build_auth_command;

    #[test]
    fn auth_includes_user_only_if_given() {
        assert_eq!(build_auth_command(None, None), None);
        assert_eq!(build_auth_command(None, Some("pw")), Some(vec!["AUTH", "pw"]));
        assert_eq!(build_auth_command(Some("al"), Some("pw")), Some(vec!["AUTH", "al", "pw"]));
        assert_eq!(build_auth_command(Some("al"), None), Some(vec!["AUTH", "al", ""]));
    }
}
