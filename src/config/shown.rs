//! What messages may show of an address or a path. A mistake can put a password anywhere in either, so
//! nothing here tries to recognize one: a message shows only the part that is known to be none.

use std::path::{Path, PathBuf};

use super::address::scheme_length;
use crate::protocol::text::printable;

/// Stands for text that can be a secret.
pub(crate) const HIDDEN: &str = "***";

/// Shows only the scheme of an address that has not been accepted.
pub(crate) fn shown_address(address: &str) -> String {
    let address = address.trim();
    match address.split_at(scheme_length(address)) {
        (scheme, "") => scheme.to_owned(),
        (scheme, _) => format!("{scheme}{HIDDEN}"),
    }
}

/// Shows only the part of a path that exists, because users paste a secret in place of its file. Blocks if
/// the file system hangs.
pub(crate) fn shown_path(path: &Path) -> String {
    let mut existing = PathBuf::new();
    for part in path.components() {
        if existing.join(part).symlink_metadata().is_err() {
            existing.push(HIDDEN);
            break;
        }
        existing.push(part);
    }
    printable(&existing.to_string_lossy())
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn path_is_shown_as_far_as_it_exists() {
        for (path, shown) in [
            ("/dev/null", "/dev/null"),
            ("/dev/secret/more", "/dev/***"),
            ("/secret", "/***"),
            ("secret/../src", "***"),
            ("src/secret", "src/***"),
        ] {
            assert_eq!(shown_path(Path::new(path)), shown);
        }
    }
}
