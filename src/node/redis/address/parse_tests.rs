//! Tests of `parse.rs`.

use std::time::Duration;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::{Just, Strategy, any, prop_assert, prop_assert_eq, prop_oneof};
use proptest::sample::select;
use proptest::test_runner::TestCaseError;

use super::*;
use crate::config::client::ClientConfig;
use crate::config::node::Nodes;
use crate::node::redis::address::lookup::Address;
use crate::tests::random;

/// Generated for these tests. The private key was deleted.
#[cfg(feature = "tls")]
const A_CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\n\
    MIIBcDCCARWgAwIBAgIUSUO+OWzT5lcFwwFVmLqlAGXmvoUwCgYIKoZIzj0EAwIw\n\
    DDEKMAgGA1UEAwwBYTAgFw0yNjExMjEwMTUyMDFaGA8yMTI2MTAyODAxNTIwMVow\n\
    DDEKMAgGA1UEAwwBYTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABMjGVyBB+wmR\n\
    OR9KgXHCY+6s1IZpUkC1vuwFO212gGfhkxos/ENfDcuFKCKe9PWsuk+ZG6YCfA6c\n\
    gwRtXKITkOejUzBRMB0GA1UdDgQWBBRV7alrBjucNNm54z7uauQXO4PToTAfBgNV\n\
    HSMEGDAWgBRV7alrBjucNNm54z7uauQXO4PToTAPBgNVHRMBAf8EBTADAQH/MAoG\n\
    CCqGSM49BAMCA0kAMEYCIQCv6TbbkNi3RYFJS+myyDiRMcANfoJi2kpDmAzHcuUh\n\
    8gIhAJV9CEBYBHfTrc6BVkAYs9Q3q4gtJBjXyEagfQgjHSZl\n\
    -----END CERTIFICATE-----\n";

fn read(address: &str) -> Result<Target, String> {
    Target::parse(&NodeConfig::new(address)).map_err(|error| error.to_string())
}

#[cfg(feature = "tls")]
#[test]
fn plain_remote_node_with_the_password_of_a_tls_node_is_refused() {
    let check = |secure: NodeConfig, plain: NodeConfig| {
        let error = Target::all(&[plain, secure.ca_certificate(A_CERTIFICATE)]).err()?.to_string();
        assert!(error.starts_with("node 1 of 2: ") && error.contains("another password"), "{error}");
        assert!(!error.contains("secret"), "{error}");
        Some(())
    };
    let secure = || NodeConfig::new("rediss://app:secret@10.0.0.1");
    for (plain, is_refused) in [
        ("redis://app:secret@10.0.0.2", true),
        ("redis://:s%65cret@localhost.example", true),
        ("redis+cluster://:secret@10.0.0.2?votes=3", true),
        ("redis+sentinel://:secret@127.0.0.1/a", true),
        ("redis+sentinel://10.0.0.2/a?sentinel_password=secret", true),
        ("redis://app:other@10.0.0.2", false),
        ("redis://10.0.0.2", false),
        ("redis://:secret@127.0.0.2", false),
        ("redis://:secret@[::1]", false),
        ("redis://:secret@LocalHost", false),
        ("redis+unix:///run/redis.sock?pass=secret", false),
    ] {
        assert_eq!(check(secure(), plain.into()).is_some(), is_refused, "{plain}");
    }
    assert_eq!(check("rediss://app@10.0.0.1".into(), "redis://app@10.0.0.2".into()), None);

    let directory = harness::process::Directory::new();
    let path = directory.path().join("password");
    let with_file = |address| NodeConfig::new(address).password_file(&path);
    assert!(check(with_file("rediss://10.0.0.1"), with_file("10.0.0.2")).is_some(), "a missing file");
    for (text, is_refused) in [("secret\n", true), ("other\n", false)] {
        std::fs::write(&path, text).expect("a writable directory");
        assert_eq!(check(secure(), with_file("10.0.0.2")).is_some(), is_refused, "{text}");
    }
}

#[test]
fn every_form_of_address_is_read() {
    for (address, name, username, database) in [
        ("10.0.0.1", "10.0.0.1:6379", None, 0),
        ("10.0.0.1:6380", "10.0.0.1:6380", None, 0),
        ("redis.internal", "redis.internal:6379", None, 0),
        ("[::1]:6380", "::1:6380", None, 0),
        ("redis://10.0.0.1", "10.0.0.1:6379", None, 0),
        ("redis://app:pw@10.0.0.1:7000/3", "10.0.0.1:7000", Some("app"), 3),
        ("redis+unix:///run/redis.sock?db=2", "/run/redis.sock", None, 2),
    ] {
        let target = read(address).expect(address);
        assert_eq!(target.name(), name);
        let login = target.info.redis_settings();
        assert_eq!((login.username(), login.db()), (username, database), "{address}");
    }
}

#[test]
fn sentinel_address_is_read() {
    for (address, sentinels, username, database) in [
        ("redis+sentinel://a/mymaster", "a:26379", None, 0),
        ("redis+sentinel://a:1,b/mymaster", "a:1 b:26379", None, 0),
        ("redis+sentinel://a/mymaster?sentinel=b:2&sentinel=c", "a:26379 b:2 c:26379", None, 0),
        ("valkey+sentinel://app:pw@[::1],[::2]:1/mymaster/3", "::1:26379 ::2:1", Some("app"), 3),
    ] {
        let target = read(address).expect(address);
        assert_eq!(target.name(), "mymaster");
        let hosts = target.directory.as_ref().expect("Sentinels").hosts.iter();
        let passwords = hosts.clone().filter_map(|host| host.info.redis_settings().password()).count();
        assert_eq!(
            (hosts.map(Target::name).collect::<Vec<_>>().join(" ").as_str(), passwords),
            (sentinels, 0)
        );
        let login = target.info.redis_settings();
        assert_eq!((login.username(), login.db()), (username, database), "{address}");
    }
    let several =
        "10.0.0.1, redis+sentinel://a, b:1/first, redis+sentinel://c/m, redis+sentinel://d/m, 10.0.0.2";
    let targets = Target::all(&Nodes::from(several).0).expect(several);
    let names: Vec<_> = targets.iter().map(Target::name).collect();
    assert_eq!(names, ["10.0.0.1:6379", "first", "m", "m#4", "10.0.0.2:6379"]);
}

#[test]
fn sentinel_and_master_have_separate_logins() {
    let address = "redis+sentinel://app:p%2Fq@a,b/m?sentinel_username=watch&sentinel_password=x%40y";
    let logins = |config: &NodeConfig| {
        let target = Target::parse(config).expect("valid");
        let login = |target: &Target| {
            let login = target.info.redis_settings();
            format!("{} {}", login.username().unwrap_or("-"), login.password().unwrap_or("-"))
        };
        let server = login(&target.at(&Address { host: "10.0.0.1".to_owned(), port: 7000 }).expect("a host"));
        (server, target.directory.expect("Sentinels").hosts.iter().map(login).collect::<Vec<_>>())
    };
    let config = NodeConfig::new(address);
    assert_eq!(logins(&config), ("app p/q".to_owned(), vec!["watch x@y".to_owned(); 2]));
    let config = config.username("other").password("1").sentinel_password("2");
    assert_eq!(logins(&config), ("other 1".to_owned(), vec!["watch 2".to_owned(); 2]));
}

#[test]
fn invalid_sentinel_address_names_the_wrong_part() {
    for (address, bound) in [
        ("redis+sentinel://a,b", "redis+sentinel://host1,host2/MASTER_NAME: "),
        ("redis+sentinel:///m", "redis+sentinel://host1,host2/MASTER_NAME: "),
        ("redis+sentinel://:secret@a/m:m", "redis+sentinel://host1,host2/MASTER_NAME: "),
        ("redis+sentinel://:secret@a,b:x/m", "host, host:port, "),
        ("redis+sentinel://:secret@a/m/x", "host, host:port, "),
        ("redis+sentinel://:se/cret@a/m/x", "without / before the @: "),
        ("redis+sentinel://:se?cret@a/m", "without @ after ? or #: "),
        ("redis+sentinel://:se#cret@a/m", "without @ after ? or #: "),
        ("redis+sentinel://:se,cret@a/m", "one address for each node: "),
        ("redis+sentinel://app:sec,ret/m", "host, host:port, "),
        ("redis+sentinel://a/m?pass=secret", "without options, except "),
        ("redis+sentinel://a/m?appendfsync_always=true", "without appendfsync_always: "),
    ] {
        let message = read(address).err().unwrap_or_default();
        let expected = format!("nodes is \"redis+sentinel://***\", but must be {bound}");
        assert!(message.starts_with(&expected), "{address}: {message}");
    }
}

#[test]
fn cluster_address_is_read() {
    for (address, members, names, username) in [
        ("redis+cluster://a", "a:6379", "redlock", None),
        ("redis+cluster://a:1,b?votes=1", "a:1 b:6379", "redlock", None),
        ("valkey+cluster://app:pw@[::1],b/billing", "::1:6379 b:6379", "billing", Some("app")),
        ("redis+cluster://a,b?votes=3", "a:6379 b:6379", "redlock1 redlock2 redlock3", None),
    ] {
        let targets = Target::all(&Nodes::from(address).0).expect(address);
        assert_eq!(targets.iter().map(Target::name).collect::<Vec<_>>().join(" "), names);
        for target in targets {
            let directory = target.directory.as_ref().expect("members");
            assert_eq!(directory.hosts.iter().map(Target::name).collect::<Vec<_>>().join(" "), members);
            let logins = directory.hosts.iter().chain([&target]).map(|host| host.info.redis_settings());
            assert!(logins.into_iter().all(|login| login.username() == username), "{address}");
            let part = target.cluster_part().expect("a cluster");
            assert_eq!(part.tag.as_str(), format!("{{{}}}", target.name));
            assert_eq!(part.votes, names.split(' ').count());
        }
    }
    let several = "redis+cluster://a,b?votes=3, c, redis+cluster://d/x, redis+cluster://e,f";
    let targets = Target::all(&Nodes::from(several).0).expect(several);
    let names: Vec<_> = targets.iter().map(Target::name).collect();
    assert_eq!(names, ["redlock1", "redlock2", "redlock3", "c:6379", "x", "redlock"]);
}

#[test]
fn invalid_cluster_address_names_the_wrong_part() {
    for (address, bound) in [
        ("redis+cluster:///x", "redis+cluster://host1,host2: "),
        ("redis+cluster://a/x:y", "redis+cluster://host1,host2: "),
        ("redis+cluster://:secret@a/2", "without a database: "),
        ("redis+cluster://a?votes=5", "without options, except votes=1 or "),
        ("redis+cluster://a/x?votes=3", "without /TAG, because it has votes=3"),
        ("redis+cluster://a?pass=secret", "without options, except votes=1 or "),
        ("redis+cluster://:se?cret@a", "without @ after ? or #: "),
        ("redis+cluster://a?appendfsync_always=true", "without appendfsync_always: "),
        ("redis+cluster://25000", "a host name or an IP address; "),
    ] {
        let message = read(address).err().unwrap_or_default();
        let expected = format!("nodes is \"redis+cluster://***\", but must be {bound}");
        assert!(message.starts_with(&expected), "{address}: {message}");
    }
    let with_database = NodeConfig::new("redis+cluster://a").database(2);
    assert!(
        Target::parse(&with_database).is_err_and(|error| error.bound().starts_with("without a database"))
    );
}

#[test]
fn trusted_disk_can_be_set_in_code_or_address() {
    for (address, appendfsync_always) in [
        ("10.0.0.1", false),
        ("10.0.0.1?appendfsync_always=true", true),
        ("10.0.0.1:6380?appendfsync_always=false", false),
        ("redis://app:pw@10.0.0.1:7000/3?appendfsync_always=true", true),
        ("redis+unix:///run/redis.sock?appendfsync_always=true&db=2", true),
        ("redis+unix:///run/redis.sock?db=2&appendfsync_always=true&user=a", true),
        ("redis+unix:///run/redis.sock?db=2&appendfsync_always=false", false),
        #[cfg(feature = "tls")]
        ("rediss://10.0.0.1?appendfsync_always=true", true),
    ] {
        let target = read(address).expect(address);
        assert_eq!(target.appendfsync_always(), appendfsync_always, "{address}");
        let database = if address.contains("unix") { 2 } else { target.info.redis_settings().db() };
        assert_eq!(target.info.redis_settings().db(), database, "{address}");
        assert!(!target.name().contains('?'), "{}", target.name());
    }
    let config = NodeConfig::new("10.0.0.1?appendfsync_always=false").appendfsync_always();
    assert!(Target::parse(&config).expect("readable").appendfsync_always());
    for (address, expected) in [
        ("10.0.0.1?appendfsync_always=yes", "appendfsync_always is \"***\", but must be true or false"),
        (
            "redis://10.0.0.1/2?appendfsync_always=",
            "appendfsync_always is \"***\", but must be true or false",
        ),
        (
            "redis+unix:///a?db=1&appendfsync_always=TRUE",
            "appendfsync_always is \"***\", but must be true or false",
        ),
        (
            "10.0.0.1?appendfsync_always=true&appendfsync_always=true",
            "appendfsync_always is \"***\", but must be set only once",
        ),
    ] {
        assert_eq!(read(address).map(|_| ()), Err(expected.to_owned()));
    }
}

/// Redis libraries for other languages read `?db=2`. Ignoring it would select database 0.
#[test]
fn option_without_effect_is_refused() {
    for (address, bound) in [
        ("redis://a?db=2", "remove it to keep today's database, or write /NUMBER in all clients together"),
        ("redis://a/2?db=2", "without db=, which has no effect"),
        ("redis://a?database=x", "without database=, which has no effect"),
        ("unix:///a.sock?database=2", "or write ?db=NUMBER in all"),
        ("unix:///a.sock?db=1&db=2", "without options, except db, user, pass and appendfsync_always"),
        ("unix:///a.sock?username=app", "without options, except db, user, pass and appendfsync_always"),
        ("redis+unix://app@localhost/a.sock", "without @: the login follows the path"),
        ("unix:///run/a#b.sock", "without #: "),
        ("unix:///a.sock?pass=se#cret", "without #: "),
        ("redis://a#insecure", "without #: "),
        ("redis://a?password=secret", "without options, except appendfsync_always: "),
        ("redis://a?protocol=resp2", "without options, except appendfsync_always: "),
        ("redis://a?timeout=5s&appendfsync_always=true", "without options, except appendfsync_always: "),
        #[cfg(feature = "tls")]
        ("rediss://a?db=2", "or write /NUMBER"),
        ("redis+sentinel://a/m?db=2", "without options, except sentinel"),
        ("redis+sentinel://a/m#x", "redis+sentinel://host1,host2/MASTER_NAME"),
        ("redis+sentinel://a/m/2#x", "without #: "),
    ] {
        let message = read(address).err().unwrap_or_default();
        assert!(message.contains(bound) && !message.contains("secret"), "{address}: {message}");
    }
    for address in ["redis://a?protocol=resp3", "redis://a/2?", "redis+unix:///a.sock?protocol=3&db=2"] {
        assert!(read(address).is_ok(), "{address}");
    }
}

#[test]
fn user_without_a_password_logs_in() {
    let login = |config: &NodeConfig| {
        let target = Target::parse(config).expect("readable");
        let of = |target: &Target| {
            let login = target.info.redis_settings();
            (login.username().map(str::to_owned), login.password().map(str::to_owned))
        };
        (of(&target), target.directory.as_ref().map(|sentinels| of(&sentinels.hosts[0])))
    };
    let [app, none] = [(Some("app".to_owned()), Some(String::new())), (None, None)];
    for config in [
        NodeConfig::new("redis://app@a"),
        NodeConfig::new("redis://app:@a"),
        NodeConfig::new("redis+unix:///a.sock?user=app"),
        NodeConfig::new("a").username("app"),
    ] {
        assert_eq!(login(&config), (app.clone(), None), "{config:?}");
    }
    let sentinel = NodeConfig::new("redis+sentinel://a/m?sentinel_username=app");
    assert_eq!(login(&sentinel), (none.clone(), Some(app.clone())));
    assert_eq!(login(&NodeConfig::new("redis+sentinel://app@a/m")), (app, Some(none.clone())));
    assert_eq!(login(&NodeConfig::new("redis://:@a")), (none, None));
}

#[test]
fn list_without_commas_is_explained() {
    for address in [
        "10.0.0.1;10.0.0.2",
        "10.0.0.1 10.0.0.2",
        "redis://a:1\nredis://b:1",
        "redis://:secret@a redis://:secret@b",
        "\"10.0.0.1\"",
        "'redis://:secret@a'",
        "[\"redis://:secret@a\", \"redis://:secret@b\"]",
        "redis://a;b",
        "redis+sentinel://a;b/m",
    ] {
        let message = read(address).err().unwrap_or_default();
        let is_clear = message.contains("a list with commas and without quotes");
        assert!(is_clear && !message.contains("secret"), "{address}: {message}");
    }
    let quoted = Target::all(&Nodes::from("\"10.0.0.1,10.0.0.2\"").0).err().expect("quotes");
    assert!(quoted.bound().starts_with("one address, or a list with commas"), "{quoted}");
    for (address, password) in [
        ("redis://:se;c ret\"@a", "se;c ret\""),
        ("app:'secret'@a:1", "'secret'"),
        // For example from a file that ends with a line end.
        ("redis://:secret\n@a", "secret"),
    ] {
        let target = read(address).expect(address);
        assert_eq!(target.info.redis_settings().password(), Some(password), "{address}");
    }
    assert_eq!(read("unix:///run/my redis;1.sock").expect("a path").name(), "/run/my redis;1.sock");
    assert_eq!(read("unix:///run/redis@6379/a.sock").expect("a path").name(), "/run/redis@6379/a.sock");
}

#[test]
fn number_is_refused_as_a_host() {
    for address in ["25000", "redis://:secret@25000:6379", "redis+sentinel://25000/m"] {
        let message = read(address).err().unwrap_or_default();
        assert!(message.contains("a port follows its host"), "{address}: {message}");
    }
    for host in ["redis.1", "1a", "127.1", "10.0.0.1", "[::1]", "web-1", "1.redis"] {
        assert!(read(host).is_ok(), "{host}");
    }
    let list = Target::all(&Nodes::from("127.0.0.1, 25000").0).err().expect("a port without a host");
    assert!(list.to_string().starts_with("node 2 of 2: nodes is \"***\", but must be a host name"), "{list}");
}

#[test]
fn incomplete_host_is_explained() {
    for (address, bound) in [
        ("::1", "with brackets around the IPv6 address, as in [::1]"),
        ("fe80::abcd", "with brackets around the IPv6 address"),
        ("redis://:secret@::1/2", "with brackets around the IPv6 address"),
        ("redis+sentinel://::1/m", "with brackets around the IPv6 address"),
        (":18101", "with a host before the port, as in localhost:6379"),
        ("redis://:18101/1", "with a host before the port"),
        ("https://127.0.0.1", "redis+sentinel://host1,host2/MASTER_NAME or"),
    ] {
        let message = read(address).err().unwrap_or_default();
        assert!(message.contains(bound) && !message.contains("secret"), "{address}: {message}");
    }
}

#[test]
fn wildcard_host_is_refused_with_the_remedy() {
    for address in [
        "0.0.0.0",
        "redis://0.0.0.0:6379",
        "redis://:secret@0.0.0.0/2",
        "[::]",
        "redis://[::]:6379",
        "redis://[0:0::0]:6379",
        "redis+sentinel://a,0.0.0.0/m",
        "redis+cluster://a,[::]:7000",
    ] {
        let message = read(address).err().unwrap_or_default();
        let is_clear = message.contains("a server listens") && message.contains("127.0.0.1");
        assert!(is_clear && !message.contains("secret"), "{address}: {message}");
    }
    for address in ["10.0.0.0", "0.0.0.0.example:1", "redis://0.0.0.0:secret@a", "unix:///0.0.0.0"] {
        assert!(read(address).is_ok(), "{address}");
    }
}

#[test]
fn list_in_an_array_is_explained_before_the_password() {
    let error = Target::all(&Nodes::from(["redis://a,b"]).0).err().expect("refused");
    let (first_advice, _) = error.bound().split_once("password").expect("the other cause");
    assert!(first_advice.contains("in an array, each address needs its own item"), "{error}");
}

#[test]
fn refused_address_shows_only_its_scheme() {
    for (address, shown) in [
        ("", ""),
        ("redis://", "redis://"),
        ("http://secret", "***"),
        ("10.0.0.1;secret", "***"),
        ("10.0.0.1 secret", "***"),
        ("app:secret", "***"),
        ("redis:/:secret@a", "***"),
        (" REDIS://secret:a:6379", "REDIS://***"),
        ("redis://a:6379/secret", "redis://***"),
        ("redis://secret/secret@a", "redis://***"),
        ("redis://se$cret", "redis://***"),
        ("redis://a/4711?db=4711", "redis://***"),
        ("redis+unix://secret/a.sock?x=1", "redis+unix://***"),
        ("redis+sentinel://secret:a:1/m", "redis+sentinel://***"),
        ("redis+cluster://secret:a:1", "redis+cluster://***"),
    ] {
        let said = what_is_said_of(address).expect_err(address);
        assert!(said.contains(&format!("nodes is \"{shown}\", but must be ")), "{address}: {said}");
        assert!(!said.contains("cret") && !said.contains("4711"), "{address}: {said}");
    }
}

#[test]
#[cfg(not(feature = "tls-no-provider"))]
fn tls_address_without_the_feature_is_refused() {
    for scheme in ["rediss", "valkeys", "REDISS"] {
        let message = read(&format!("{scheme}://app:secret@10.0.0.1")).err().unwrap_or_default();
        let expected = format!(
            "nodes is \"{scheme}://***\", but must be without TLS, because the feature `tls` is not enabled"
        );
        assert!(message.starts_with(&expected) && message.contains("install_default()"), "{message}");
    }
}

#[test]
#[cfg(feature = "tls")]
fn tls_is_used_only_on_request_and_never_weakened() {
    let secure = |config: NodeConfig| {
        let read = Target::parse(&config.ca_certificate(A_CERTIFICATE));
        read.map(|target| (target.name.clone(), target.tls.is_some())).map_err(|error| error.to_string())
    };
    for scheme in ["rediss", "valkeys", "REDISS"] {
        let config = NodeConfig::new(format!("{scheme}://app:secret@[::1]:6390/3"));
        assert_eq!(secure(config), Ok(("::1:6390".to_owned(), true)), "{scheme}");
    }
    for (address, expected) in [
        (
            "rediss://:secret@a/#insecure",
            "nodes is \"rediss://***\", but must be without a fragment: certificates are always checked",
        ),
        ("a:1", "nodes is \"***\", but must be a rediss:// address, because it has certificates"),
        (
            "redis+unix:///a.sock?pass=secret",
            "nodes is \"redis+unix://***\", but must be a rediss:// address, because it has certificates",
        ),
        ("rediss://-a:1", "nodes is \"rediss://***\", but must be a valid host name or IP address"),
    ] {
        assert_eq!(secure(NodeConfig::new(address)), Err(expected.to_owned()));
    }
}

#[test]
#[cfg(feature = "tls")]
fn invalid_pem_is_refused_and_not_shown() {
    const READABLE: &str = "one or more valid certificates in PEM format";
    const CUT: &str = "-----BEGIN CERTIFICATE-----\nsecret\n";
    const NO_DER: &str = "-----BEGIN CERTIFICATE-----\nc2VjcmV0\n-----END CERTIFICATE-----\n";
    const NO_KEY: &str = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----\n";
    let node = || NodeConfig::new("rediss://:secret@a");
    let with_client = |certificate: &str, key: &str| {
        node().ca_certificate(A_CERTIFICATE).client_certificate(certificate, key)
    };
    for (config, field, bound) in [
        (node().ca_certificate("secret"), "ca_certificate", READABLE),
        (node().ca_certificate(CUT), "ca_certificate", READABLE),
        (node().ca_certificate(NO_DER), "ca_certificate", READABLE),
        (node().ca_certificate(format!("{A_CERTIFICATE}{NO_DER}")), "ca_certificate", READABLE),
        (node().ca_certificate(NO_KEY), "ca_certificate", READABLE),
        (with_client("secret", NO_KEY), "client_certificate", READABLE),
        (
            with_client(A_CERTIFICATE, &NO_KEY.replace("PRIVATE", "ENCRYPTED PRIVATE")),
            "client_certificate",
            "used with an unencrypted private key",
        ),
        (
            with_client(A_CERTIFICATE, ""),
            "client_certificate",
            "used with an unencrypted private key in PEM format",
        ),
        (
            with_client(A_CERTIFICATE, A_CERTIFICATE),
            "client_certificate",
            "used with an unencrypted private key in PEM format",
        ),
        (
            with_client(A_CERTIFICATE, NO_KEY),
            "client_certificate",
            "used with its own private key, and both must be valid",
        ),
    ] {
        let error = Target::parse(&config).err().expect("refused");
        assert_eq!(error.field(), field);
        assert!(error.bound().starts_with(bound), "{error}");
        assert!(error.value().contains(" bytes for a:6379"), "{error}");
        for shown in [format!("{config:?}"), format!("{error} {error:?}")] {
            assert!(!shown.contains("secret") && !shown.contains("c2VjcmV0"), "{shown}");
        }
    }
}

#[test]
fn configured_password_replaces_the_one_in_the_address() {
    let config = NodeConfig::new("redis://a:first@10.0.0.1/1").username("b").password("second").database(2);
    let target = Target::parse(&config).expect("readable");
    let login = target.info.redis_settings();
    assert_eq!((login.username(), login.password(), login.db()), (Some("b"), Some("second"), 2));
    let shown = format!("{config:?}");
    assert!(!shown.contains("first") && !shown.contains("second"), "{shown}");
}

#[test]
fn connect_timeout_out_of_range_is_refused() {
    let node = |timeout| NodeConfig::new("redis://:secret@a").connect_timeout(timeout);
    let hour = Duration::from_secs(3_600);
    for timeout in [Duration::from_nanos(1), hour] {
        let target = Target::parse(&node(timeout)).expect("fine");
        assert_eq!(target.connect_timeout(), Some(timeout));
    }
    for (timeout, value) in [(Duration::ZERO, "0ns"), (hour + Duration::from_secs(1), "3601s")] {
        let error = Target::parse(&node(timeout)).err().expect("refused");
        assert_eq!((error.field(), error.value()), ("connect_timeout", value));
        assert_eq!(error.bound(), "above zero and at most 3600s");
    }
}

#[test]
fn node_named_twice_is_refused() {
    let twice = [NodeConfig::new("a:1"), NodeConfig::new("b:1"), NodeConfig::new("redis://A:1/3")];
    let message = Target::all(&twice).err().map(|error| error.to_string());
    assert_eq!(
        message.as_deref(),
        Some("node 3 of 3: nodes is \"redis://***\", but must be listed only once: each server has one vote")
    );
    let none = Target::all(&[]).err().map(|error| error.to_string());
    assert_eq!(none.as_deref(), Some("nodes is \"\", but must be at least 1 node"));
}

/// Part of every password in these tests, and of nothing else.
const SECRET: &str = "HUNTER";

/// Passwords with special characters before and after the secret.
fn password() -> impl Strategy<Value = String> {
    const ODD: [&str; 18] =
        [",", ":", "@", "/", "?", "#", "%", "&", "=", "[", "]", "\\", " ", "%40", "%00", "&db=", "://", "é"];
    let some =
        || vec(prop_oneof![select(ODD.to_vec()), Just("x"), Just("1")], 0..4).prop_map(|odd| odd.concat());
    (some(), some()).prop_map(|(before, behind)| format!("{before}{SECRET}{behind}"))
}

/// Addresses as users write them, with an unescaped password.
fn address_with(password: &str) -> impl Strategy<Value = String> + use<> {
    #[rustfmt::skip]
    const SCHEMES: [&str; 9] = [
        "", "redis://", "rediss://", "valkey://", "REDISS://", "redis+unix://", "unix://", "http://",
        "redis+sentinel://",
    ];
    const PLACES: [&str; 8] = ["10.0.0.1", "a:6379", "[::1]:1", "", "/run/a.sock", "a..b", "a:x", "a:99999"];
    const PATHS: [&str; 8] = ["", "/", "/3", "/x", "?db=2", "?protocol=resp3", "/3?db=x", "#insecure"];
    // The text before a colon would be the user name.
    let alone = password.replace(':', "");
    let logins = [format!("app:{password}@"), format!(":{password}@"), format!("{alone}@")];
    let query = option::weighted(0.4, Just(format!("?user=app&pass={password}")));
    let parts = (select(SCHEMES.to_vec()), select(logins.to_vec()), select(PLACES.to_vec()));
    (parts, select(PATHS.to_vec()), query).prop_map(|((scheme, login, place), path, query)| match query {
        Some(query) => format!("{scheme}{place}{query}"),
        // In the path of a socket, a password cannot be distinguished from a folder.
        None if scheme.contains("unix") => format!("{scheme}{}{place}{path}", login.replace('/', "")),
        None => format!("{scheme}{login}{place}{path}"),
    })
}

/// Addresses with an unescaped password in an option, also in the syntax of other libraries.
fn address_with_option(password: &str) -> impl Strategy<Value = String> + use<> {
    #[rustfmt::skip]
    const ADDRESSES: [&str; 9] = [
        "a:1", "redis://a", "redis://a/2", "rediss://a:1", "rediss://a,b", "unix:///a.sock", "memory://",
        "redis+sentinel://a,b/m", "redis+cluster://a,b",
    ];
    const NAMES: [&str; 4] = ["pass", "password", "Password", "sentinel_password"];
    const ENDS: [&str; 4] = ["", ",ssl=True", "&db=2", ",rediss://c"];
    let passwords = vec![password.to_owned(), format!("x,{password}"), format!("x,y,{password}")];
    let option = (select(vec!["?", ",", ";", "&"]), select(NAMES.to_vec()), select(passwords));
    (select(ADDRESSES.to_vec()), option, select(ENDS.to_vec())).prop_map(
        |(address, (separator, name, password), end)| format!("{address}{separator}{name}={password}{end}"),
    )
}

/// Logins whose `@` is escaped, mistyped or missing, and options of `redis-cli`.
fn mistyped_login(password: &str) -> impl Strategy<Value = String> + use<> {
    const SCHEMES: [&str; 5] = ["", "redis://", "rediss://", "redis+sentinel://", "redis+cluster://"];
    let mut forms = Vec::new();
    for host in ["host", "10.0.0.1", "[::1]"] {
        for separator in ["%40", ":", ""] {
            forms.push(format!("default:{password}{separator}{host}:6379"));
            forms.push(format!(":{password}{separator}{host}:6379/2"));
        }
        forms.push(format!("{host} -p 6379 -a {password}"));
        forms.push(format!("{host} --pass {password} -p 6379"));
    }
    (select(SCHEMES.to_vec()), select(forms)).prop_map(|(scheme, form)| format!("{scheme}{form}"))
}

/// Everything that is ever shown of these nodes. `Err` if they are refused.
fn what_is_said_of(nodes: impl Into<Nodes>) -> Result<String, String> {
    let mut config = ClientConfig::default();
    config.nodes = nodes.into().0;
    let findings: Vec<_> = config.warnings().into_iter().map(|warning| warning.what).collect();
    let said = format!("{findings:?} {:?}", config.nodes);
    let checked = if config.uses_memory() { config.check_memory_address() } else { Ok(()) };
    match checked.and_then(|()| Target::all(&config.nodes)) {
        Ok(targets) => Ok(format!("{said} {:?}", targets.iter().map(Target::name).collect::<Vec<_>>())),
        Err(error) => Err(format!("{said} {error} {error:?} {} {}", error.value(), error.bound())),
    }
}

#[test]
fn password_is_never_shown() {
    let addresses =
        password().prop_flat_map(|password| (address_with(&password), address_with_option(&password)));
    random::check(2048, &addresses, |(address, with_option)| {
        for Ok(said) | Err(said) in [what_is_said_of(&*address), what_is_said_of([&*address])] {
            prop_assert!(!said.contains(SECRET), "{}", said);
        }
        // If the text is valid, as with `?sentinel_password=x,b`, then `b` is a server and no password.
        for result in [what_is_said_of(&*with_option), what_is_said_of([&*with_option])] {
            let said = result.err().unwrap_or_default();
            prop_assert!(!said.contains(SECRET), "{}", said);
        }
        Ok(())
    });
    let logins =
        "[a-zA-Z0-9]{8,20}|[0-9]{8,20}".prop_flat_map(|password| (mistyped_login(&password), Just(password)));
    random::check(2048, &logins, |(address, password)| {
        for Ok(said) | Err(said) in [what_is_said_of(&*address), what_is_said_of([&*address])] {
            prop_assert!(!said.contains(&password), "{}", said);
        }
        Ok(())
    });
}

/// No rule about the place of a password is involved, so any text can stand for one.
#[test]
fn refused_address_shows_none_of_its_parts() {
    #[rustfmt::skip]
    const PIECES: [&str; 20] = [
        "redis://", "rediss://", "unix://", "redis+sentinel://", "redis+cluster://", ":", "@", "/", "?", "#", ",",
        " ", ";", "&", "db=", "appendfsync_always=", SECRET, SECRET, "4711", "4711",
    ];
    random::check(4096, &vec(select(PIECES.to_vec()), 1..8).prop_map(|pieces| pieces.concat()), |address| {
        let said = what_is_said_of(&*address).err().unwrap_or_default().to_uppercase();
        prop_assert!(!said.contains(SECRET) && !said.contains("4711"), "{}", said);
        Ok(())
    });
}

#[test]
fn escaped_password_is_decoded() {
    let logins = ("[a-z]{1,5}", password(), 1..=u16::MAX, 0..16i64);
    random::check(1024, &logins, |(username, password, port, database)| {
        let escaped: String = password.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let target = read(&format!("redis://{username}:{escaped}@a:{port}/{database}"));
        let target = target.map_err(TestCaseError::fail)?;
        prop_assert_eq!(target.name(), format!("a:{port}"));
        let login = target.info.redis_settings();
        prop_assert_eq!(login.username(), Some(&*username));
        prop_assert_eq!((login.password(), login.db()), (Some(&*password), database));
        Ok(())
    });
}

#[test]
fn random_text_is_parsed_or_refused_without_panic() {
    const PIECES: [&str; 16] =
        ["redis", "rediss", "unix", "://", ":", "@", "/", "?", "#", "[", "]", "%", "db=", "a", "::1", "6379"];
    let piece =
        prop_oneof![select(PIECES.to_vec()).prop_map(str::to_owned), any::<char>().prop_map(String::from),];
    random::check(2048, &vec(piece, 0..12).prop_map(|pieces| pieces.concat()), |address| {
        let _ = what_is_said_of(&address);
        match Target::all(&[NodeConfig::new(&*address)]) {
            Ok(targets) => prop_assert!(!targets[0].name().is_empty()),
            Err(error) => prop_assert_eq!(error.field(), "nodes"),
        }
        Ok(())
    });
}
