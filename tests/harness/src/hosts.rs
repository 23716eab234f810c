//! Separate hosts on this machine: network namespaces, each connected by a virtual cable that a test can unplug. Unlike a proxy,
//! this loses packets. Both kernels keep their connections, send again, and give up after their own timeouts.
//!
//! Needs `ip` and the right to create network namespaces.

use std::ffi::OsString;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use super::process::spawn_watchdog;

/// A hardware address that no network card has, so packets to it are lost.
const NOBODY: &str = "02:00:00:00:00:01";

/// The network interface at the host's end of the cable.
const CARD: &str = "cable";

/// One host. It is removed on drop, or when this process ends.
pub struct Host {
    name: String,
    /// The address of the host.
    address: String,
    /// The address of this machine on the same cable.
    gateway: String,
    watchdog: Child,
}

impl Host {
    /// If this machine does not support network namespaces, prints the reason and returns `None`.
    pub fn new() -> Option<Self> {
        static NUMBERS: AtomicU32 = AtomicU32::new(0);
        let number = NUMBERS.fetch_add(1, Ordering::Relaxed);
        let name = format!("rq{}n{number}", std::process::id());
        if let Err(reason) = ip(&["netns", "add", &name]) {
            println!("network namespaces are not available: {}", reason.trim());
            return None;
        }
        // 198.18.0.0/15 is reserved for network tests. Each host gets four addresses, and the two in the middle are used.
        let subnet = (std::process::id() * 16 + number) % 0x8000 * 4;
        let address = |last: u32| {
            let number = subnet + last;
            format!("198.{}.{}.{}", 18 + (number >> 16), (number >> 8) & 0xff, number & 0xff)
        };
        let (gateway, address) = (address(1), address(2));
        let watchdog = spawn_watchdog(r#"ip netns del "$0""#, [OsString::from(&name)]);
        let host = Host { name, address, gateway, watchdog };
        match host.connect() {
            Ok(()) => Some(host),
            Err(reason) => {
                println!("network namespaces are not available: {}", reason.trim());
                None
            }
        }
    }

    fn connect(&self) -> Result<(), String> {
        let name = self.name();
        ip(&["link", "add", name, "type", "veth", "peer", "name", CARD, "netns", name])?;
        ip(&["addr", "add", &format!("{}/30", self.gateway), "dev", name])?;
        ip(&["link", "set", name, "up"])?;
        self.configure_card()
    }

    fn configure_card(&self) -> Result<(), String> {
        let name = self.name();
        ip(&["-n", name, "addr", "add", &format!("{}/30", self.address), "dev", CARD])?;
        ip(&["-n", name, "link", "set", CARD, "up"])
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// Unplugs the cable. No packet arrives, and neither side gets an error. This disables the host's end of the cable. If the
    /// local end were disabled, this machine would send the packets to another network.
    pub fn pull(&self) {
        done(&["-n", &self.name, "link", "set", CARD, "down"]);
    }

    /// Plugs the cable in again.
    pub fn plug_in(&self) {
        done(&["-n", &self.name, "link", "set", CARD, "up"]);
    }

    /// Replaces the host by a new one with the same name and address, as a scheduler replaces a container. Peers get no
    /// packet that closes their connections. Processes of the former host continue without a network.
    pub fn replace(&self) {
        let (name, parked) = (self.name(), format!("{}x", self.name));
        self.pull();
        done(&["-n", name, "link", "set", CARD, "name", &parked]);
        done(&["-n", name, "link", "set", &parked, "netns", &std::process::id().to_string()]);
        done(&["netns", "del", name]);
        done(&["netns", "add", name]);
        done(&["link", "set", &parked, "netns", name]);
        done(&["-n", name, "link", "set", &parked, "name", CARD]);
        self.configure_card().expect("the host was made before");
    }

    /// Packets from the host are lost from now on.
    pub fn mute(&self) {
        done(&[
            "-n",
            &self.name,
            "neigh",
            "replace",
            &self.gateway,
            "lladdr",
            NOBODY,
            "dev",
            CARD,
            "nud",
            "permanent",
        ]);
    }

    /// Packets to the host are lost from now on.
    pub fn deafen(&self) {
        done(&["neigh", "replace", &self.address, "lladdr", NOBODY, "dev", &self.name, "nud", "permanent"]);
    }

    /// Ends [`mute`](Self::mute) and [`deafen`](Self::deafen).
    pub fn stop_packet_loss(&self) {
        // Usually, only one of these two entries exists.
        let _ = ip(&["-n", &self.name, "neigh", "del", &self.gateway, "dev", CARD]);
        let _ = ip(&["neigh", "del", &self.address, "dev", &self.name]);
    }
}

impl Drop for Host {
    /// Removing the namespace also removes the cable. If a server still runs in the namespace, both exist until the server ends.
    fn drop(&mut self) {
        let _ = self.watchdog.kill();
        let _ = self.watchdog.wait();
        let _ = ip(&["netns", "del", &self.name]);
    }
}

fn done(arguments: &[&str]) {
    ip(arguments).expect("the host was made before");
}

fn ip(arguments: &[&str]) -> Result<(), String> {
    let mut command = Command::new("ip");
    command.args(arguments).stdin(Stdio::null());
    let output = command.output().map_err(|error| format!("`ip` does not run: {error}"))?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}
