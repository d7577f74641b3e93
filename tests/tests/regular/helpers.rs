//! Self-tests of the harness, without Shoal: namespaces, DNS, the interactive shell and the load generator.

use anyhow::{Result, ensure};
use shoal_tests::{
    HOST_V4, Hammer, Host, HostOptions, InteractiveShell, OUTSIDE_V4, OUTSIDE_V6, Outside, RESOLVER,
};

#[test]
fn external_machine_is_reachable() -> Result<()> {
    let host = Host::new("helpers", HostOptions::default())?;
    let outside = Outside::new(&host)?;
    outside.serve(8000)?;
    let net = host.net()?;
    ensure!(
        net.get(&format!("{OUTSIDE_V4}:8000"))? == HOST_V4,
        "unexpected source address"
    );
    net.get(&format!("[{OUTSIDE_V6}]:8000"))?;
    ensure!(
        net.get(&format!("{OUTSIDE_V4}:8001")).is_err(),
        "a closed port responded"
    );
    let hammer = Hammer::start(&net, &format!("{OUTSIDE_V4}:8000"))?;
    net.serve_dns(
        RESOLVER,
        &[("a.example", "203.0.113.1"), ("a.example", "2001:db8::1")],
    )?;
    ensure!(
        net.lookup("a.example")?.len() == 2,
        "{:?}",
        net.lookup("a.example")?
    );
    ensure!(net.lookup_code("b.example")? == 3, "expected NXDOMAIN");
    ensure!(hammer.finish()? > 0, "no request was sent");
    let hammer = Hammer::start(&net, &format!("{OUTSIDE_V4}:8001"))?;
    ensure!(hammer.finish().is_err(), "a failure was not noticed");
    host.finish_bare()
}

#[test]
fn interactive_shell_reports_exit_codes() -> Result<()> {
    let host = Host::new("typist", HostOptions::default())?;
    let mut shell = InteractiveShell::new(&host, "/", &[("WORD", "spoken".to_owned())])?;
    let (code, output) = shell.line("echo it was $WORD")?;
    ensure!(code == 0 && output.contains("it was spoken"), "{code} {output}");
    ensure!(shell.line("(exit 3)")?.0 == 3, "wrong exit code");
    ensure!(shell.line("test -t 0 && test -t 1")?.0 == 0, "not a terminal");
    // Wait for the program's output before Ctrl-C. By then the shell has made it the foreground process
    // group.
    shell.send_line("sh -c 'echo running-$((40 + 2)); exec sleep 1000'")?;
    shell.wait_for("running-42", 1)?;
    let (code, _) = shell.interrupt()?;
    ensure!(code == 130, "{code}");
    drop(shell);
    host.finish_bare()
}
