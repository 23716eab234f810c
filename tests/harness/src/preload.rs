//! Compiles a library that replaces functions of the C library in a child process, with `LD_PRELOAD`.

use std::ffi::OsString;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Returns the path of the library, or why this machine cannot have one. Each test is a process, so the file is kept for later ones.
/// Call it only once in each process.
pub fn compile(name: &str, source: &[u8]) -> Result<PathBuf, String> {
    if cfg!(not(target_os = "linux")) {
        return Err("only Linux has LD_PRELOAD".to_owned());
    }
    let program = std::env::current_exe().expect("the path of this program");
    let folder = program.parent().expect("a folder in `target`");
    let version = BuildHasherDefault::<DefaultHasher>::new().hash_one(source);
    let library = folder.join(format!("{name}-{version:x}.so"));
    if library.exists() {
        return Ok(library);
    }
    let fresh = library.with_extension(std::process::id().to_string());
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-Werror", "-o"]).arg(&fresh);
    compile.args(["-x", "c", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut compiler = compile.spawn().map_err(|error| format!("there is no C compiler `cc`: {error}"))?;
    // If the compiler did not read everything, it reports an error.
    let _ = compiler.stdin.take().expect("a pipe").write_all(source);
    let output = compiler.wait_with_output().expect("our own child");
    assert!(output.status.success(), "{name}.c: {}", String::from_utf8_lossy(&output.stderr));
    std::fs::rename(&fresh, &library).expect("a writable folder");
    Ok(library)
}

/// The environment variables that load a library. `LD_PRELOAD` gets only the file name, because it splits a path at spaces.
pub fn variables(library: &Path) -> Vec<(&'static str, OsString)> {
    let mut folders = OsString::from(library.parent().expect("a folder"));
    if let Some(inherited) = std::env::var_os("LD_LIBRARY_PATH") {
        folders.push(":");
        folders.push(inherited);
    }
    vec![("LD_PRELOAD", library.file_name().expect("a file").into()), ("LD_LIBRARY_PATH", folders)]
}
