//! Logins that can change while a client runs: tokens that expire, and passwords in files.
//!
//! One attempt to connect opens several connections if the node has Sentinels or is in a cluster. It asks for the login once, and
//! [pins](LoginSource::pinned_until) it for all of them.

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures::future::BoxFuture;
use tokio::time::{Instant as Timer, timeout_at};

use crate::protocol::text::{SettingsError, printable};
use crate::system::calls::{on_thread, read_file};

/// The limit in bytes for a user name, a password and a password file. The tokens of cloud services have a few kilobytes.
const MAX_LOGIN: usize = 64 * 1024;

/// Where to ask for the login at each connect.
#[derive(Clone)]
pub(crate) struct LoginSource {
    origin: Origin,
    /// The answer for the current attempt to connect, and the end of this attempt.
    pinned: Option<(Login, Timer)>,
}

#[derive(Clone)]
enum Origin {
    Callback(Arc<AssertUnwindSafe<Box<Callback>>>),
    File { setting: &'static str, path: Arc<Path> },
}

/// Returns the user name and the password, or why it cannot.
type Callback = dyn Fn() -> BoxFuture<'static, Result<(String, String), String>> + Send + Sync;

#[derive(Clone)]
pub(crate) struct Login {
    /// `None` keeps the configured one.
    pub(crate) username: Option<String>,
    pub(crate) password: String,
}

impl LoginSource {
    pub(crate) fn callback<L, E>(ask: impl Fn() -> L + Send + Sync + 'static) -> Self
    where
        L: Future<Output = Result<(String, String), E>> + Send + 'static,
        E: std::fmt::Display,
    {
        let ask: Box<Callback> = Box::new(move || {
            let login = ask();
            Box::pin(async move { login.await.map_err(|error| error.to_string()) })
        });
        LoginSource { origin: Origin::Callback(Arc::new(AssertUnwindSafe(ask))), pinned: None }
    }

    /// Errors name the `setting`.
    pub(crate) fn file(setting: &'static str, path: PathBuf) -> Self {
        LoginSource { origin: Origin::File { setting, path: path.into() }, pinned: None }
    }

    /// Refuses a file that is too large. A missing one is no error yet, because another process may still write it.
    pub(crate) fn check(&self) -> Result<(), SettingsError> {
        if let Origin::File { setting, path } = &self.origin
            && let Ok(metadata) = path.metadata()
            && metadata.is_file()
            && metadata.len() > MAX_LOGIN as u64
        {
            let bound = format_args!("a file of at most {MAX_LOGIN} bytes, not {}", metadata.len());
            return Err(SettingsError::new(setting, path.display().to_string(), bound));
        }
        Ok(())
    }

    /// Asks for the login, and returns a source that repeats the answer until the deadline.
    pub(crate) async fn pinned_until(&self, deadline: Timer) -> Result<Self, String> {
        let login = timeout_at(deadline, self.ask()).await;
        let login = login.map_err(|_| format!("timed out while waiting for {}", self.name()))??;
        Ok(LoginSource { origin: self.origin.clone(), pinned: Some((login, deadline)) })
    }

    /// Returns the login that is valid now. An error is ready to be shown.
    pub(crate) async fn ask(&self) -> Result<Login, String> {
        match (&self.pinned, &self.origin) {
            (Some((login, until)), _) if Timer::now() < *until => Ok(login.clone()),
            (_, Origin::Callback(ask)) => call(&*ask.0).await,
            (_, Origin::File { path, .. }) => match read_password(path.clone()).await {
                Ok(password) => Ok(Login { username: None, password }),
                Err(error) => Err(format!("{} cannot be read: {error}", self.name())),
            },
        }
    }

    /// Explains why a server has rejected this password. The client sends even an empty or strange one, because it can be right.
    pub(crate) fn explain_rejection(&self, password: &str) -> String {
        let name = self.name();
        let remedy = match self.origin {
            Origin::Callback(_) => format!("{name} must return a valid login"),
            Origin::File { .. } if password.is_empty() => {
                format!("{name} is empty: write the password into it")
            }
            Origin::File { .. } if password.starts_with('\u{feff}') => {
                format!("{name} begins with a byte order mark: save it as UTF-8 without one")
            }
            Origin::File { .. } if password.trim() != password || password.contains('\n') => {
                format!("{name} has whitespace around the password, or several lines: remove them")
            }
            Origin::File { .. } => format!("check the user name, and {name}"),
        };
        format!("wrong user name or password ({remedy})")
    }

    fn name(&self) -> String {
        match &self.origin {
            Origin::Callback(_) => "the credentials callback".to_owned(),
            Origin::File { setting, path } => format!("the {setting} {}", printable(&path.to_string_lossy())),
        }
    }
}

/// Calls the user's code. A panic must not end the task of the node, which would never connect again.
async fn call(ask: &Callback) -> Result<Login, String> {
    let mut answer = pin!(async { ask().await });
    let answer = poll_fn(|context| {
        let polled = catch_unwind(AssertUnwindSafe(|| answer.as_mut().poll(context)));
        polled.unwrap_or_else(|_| Poll::Ready(Err("the credentials callback panicked".to_owned())))
    });
    let (username, password) = answer.await.map_err(|error| printable(&error))?;
    check_length("username", &username)
        .and(check_length("password", &password))
        .map_err(|error| format!("the credentials callback returned an invalid login: {error}"))?;
    Ok(Login { username: Some(username).filter(|name| !name.is_empty()), password })
}

async fn read_password(path: Arc<Path>) -> std::io::Result<String> {
    let bytes = on_thread(move || read_file(&path, MAX_LOGIN)).await?;
    let text = String::from_utf8(bytes).map_err(|_| std::io::Error::other("save it as UTF-8"))?;
    // Programs such as `echo` write a newline after the password.
    let password = text.strip_suffix('\n').unwrap_or(&text);
    Ok(password.strip_suffix('\r').unwrap_or(password).to_owned())
}

/// Checks a user name or a password. The error shows only its length.
pub(crate) fn check_length(setting: &'static str, text: &str) -> Result<(), SettingsError> {
    if text.len() > MAX_LOGIN {
        let bound = format_args!("at most {MAX_LOGIN} bytes");
        return Err(SettingsError::new(setting, format!("{} bytes", text.len()), bound));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use super::*;

    /// Connections to Sentinels and cluster members are replaced long after the attempt, when its token may have expired.
    #[tokio::test(start_paused = true)]
    async fn pinned_login_is_repeated_only_until_the_deadline() {
        let calls = AtomicU32::new(0);
        let source = LoginSource::callback(move || {
            let token = calls.fetch_add(1, Ordering::Relaxed).to_string();
            async { Ok::<_, String>((String::new(), token)) }
        });
        let deadline = Timer::now() + Duration::from_secs(1);
        let pinned = source.pinned_until(deadline).await.expect("a login");
        assert_eq!(pinned.ask().await.expect("a login").password, "0");
        tokio::time::sleep_until(deadline).await;
        assert_eq!(pinned.ask().await.expect("a login").password, "1");
    }
}
