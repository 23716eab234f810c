//! A wall clock for servers that a test can stop, set, and run at any rate.
//!
//! Servers expire keys by the wall clock. `clock.c` is loaded into a server with `LD_PRELOAD`, and replaces the time functions of
//! the C library. It reads the time from a file that this module writes. The monotonic clocks of the server are not changed.
//! Needs Linux and a C compiler.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, SystemTime};

use redis::aio::MultiplexedConnection;

use super::process::{ServerEnvironment, temporary_path};
use super::{preload, promptly};

/// The rate of the machine's own clock, in parts per million.
pub const TRUE_RATE: u32 = 1_000_000;

/// One clock. Servers that are started with the same clock show the same time.
pub struct Clock {
    path: PathBuf,
    file: File,
    told: Mutex<Told>,
}

/// The contents of the file, as `clock.c` reads it.
#[derive(Clone, Copy)]
struct Told {
    count: u8,
    line: Line,
}

/// When the machine's wall clock shows `real`, this clock shows `shown`. Both are nanoseconds since the epoch.
#[derive(Clone, Copy)]
struct Line {
    real: i128,
    shown: i128,
    rate: u32,
}

impl Line {
    fn shown_at(&self, real: i128) -> i128 {
        self.shown + (real - self.real) * i128::from(self.rate) / 1_000_000
    }
}

impl Clock {
    /// Returns a stopped clock that shows the current millisecond. If this machine does not support such clocks, prints the
    /// reason and returns `None`.
    pub fn stopped() -> Option<Self> {
        let real = real_now();
        Clock::along(Line { real, shown: real - real % 1_000_000, rate: 0 })
    }

    /// Like [`stopped`](Self::stopped), for a clock that runs exactly this far behind that of the machine.
    pub fn behind(by: Duration) -> Option<Self> {
        let real = real_now();
        Clock::along(Line { real, shown: real - nanos(by), rate: TRUE_RATE })
    }

    pub fn is_supported() -> bool {
        LIBRARY.is_ok()
    }

    fn along(line: Line) -> Option<Self> {
        if let Err(reason) = &*LIBRARY {
            println!("a server's clock cannot be set here: {reason}");
            return None;
        }
        let path = temporary_path();
        let file = File::create_new(&path).expect("a temporary file");
        let clock = Clock { path, file, told: Mutex::new(Told { count: 0, line }) };
        // Write both slots, so that the file has its full length.
        clock.tell(line);
        clock.tell(line);
        Some(clock)
    }

    /// The time that the clock shows, since the epoch.
    pub fn now(&self) -> Duration {
        let shown = self.told.lock().expect("not poisoned").line.shown_at(real_now());
        Duration::from_nanos(u64::try_from(shown).expect("after the epoch"))
    }

    /// Sets the clock to a time since the epoch.
    pub fn show(&self, moment: Duration) {
        self.change(|line| line.shown = nanos(moment));
    }

    /// Moves the clock forward.
    pub fn advance(&self, by: Duration) {
        self.change(|line| line.shown += nanos(by));
    }

    /// Moves the clock back.
    pub fn go_back(&self, by: Duration) {
        self.change(|line| line.shown -= nanos(by));
    }

    /// Sets the rate, in parts per million of the [true rate](TRUE_RATE). 0 stops the clock.
    pub fn run_at(&self, millionths: u32) {
        self.change(|line| line.rate = millionths);
    }

    /// Waits until a server shows the new time. Only for a stopped clock that shows a whole millisecond.
    pub async fn is_seen_by(&self, server: &mut MultiplexedConnection) {
        let shown = self.now().as_millis();
        promptly(async { while time_of(server).await.as_millis() != shown {} }).await;
    }

    /// The environment of a process that uses this clock.
    pub fn surroundings(&self) -> ServerEnvironment {
        let library = LIBRARY.as_ref().expect("compiled: there is a clock");
        let mut variables = preload::variables(library);
        variables.push(("TEST_CLOCK", self.path.clone().into()));
        ServerEnvironment { variables, ..ServerEnvironment::default() }
    }

    fn change(&self, change: impl FnOnce(&mut Line)) {
        let real = real_now();
        let mut line = self.told.lock().expect("not poisoned").line;
        line = Line { real, shown: line.shown_at(real), rate: line.rate };
        change(&mut line);
        self.tell(line);
    }

    fn tell(&self, line: Line) {
        let mut told = self.told.lock().expect("not poisoned");
        *told = Told { count: told.count.wrapping_add(1), line };
        let numbers = [line.real, line.shown, line.rate.into()];
        let numbers = numbers.map(|number| i64::try_from(number).expect("fits into 64 bits").to_ne_bytes());
        let place = 8 + 24 * u64::from(told.count % 2);
        self.file.write_all_at(numbers.as_flattened(), place).expect("our own file");
        self.file.write_all_at(&[told.count], 0).expect("our own file");
    }
}

impl Drop for Clock {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

/// The time that a server reports, since the epoch.
pub async fn time_of(server: &mut MultiplexedConnection) -> Duration {
    let (seconds, micros): (u64, u64) =
        redis::cmd("TIME").query_async(server).await.expect("a server that answers");
    Duration::from_secs(seconds) + Duration::from_micros(micros)
}

fn real_now() -> i128 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after the epoch");
    nanos(now)
}

fn nanos(span: Duration) -> i128 {
    i128::try_from(span.as_nanos()).expect("fits into 64 bits")
}

/// The compiled `clock.c`.
static LIBRARY: LazyLock<Result<PathBuf, String>> =
    LazyLock::new(|| preload::compile("clock", include_bytes!("clock.c")));
