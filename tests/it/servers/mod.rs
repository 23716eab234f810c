//! Each kind of deployment: how clients connect to it, and how operators check and change it.

mod acl;
mod change_of_master;
mod cluster;
mod connecting;
mod diagnose;
mod expired_login;
mod kubernetes_scripts;
mod launcher_and_containers;
mod login;
mod managed;
mod moved_address;
mod promotion;
mod reconfigure;
mod sentinel;
mod shipped;
#[cfg(target_os = "linux")]
mod socket_options;
#[cfg(feature = "tls")]
pub(crate) mod tls;
mod wrong_addresses;
