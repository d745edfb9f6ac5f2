//! loginhttp: 10,000 clients log in at once through an HTTP service that takes 100 ms per request.
//! Meanwhile a built-in user logs in repeatedly.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::broker::{Broker, Recipe};
use crate::logins::storm;
use crate::report::Numbers;
use crate::wire::{self, Login, Version};

const SERVICE_TIME: Duration = Duration::from_millis(100);
/// The clients' login timeout. It is longer than the node's own timeout for a pending CONNECT.
const TIMEOUT: Duration = Duration::from_secs(30);
const PROBE_PAUSE: Duration = Duration::from_millis(50);

pub(crate) fn run(recipe: &Recipe) -> anyhow::Result<Numbers> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (service, dir) = (listener.local_addr()?, tempfile::tempdir()?);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || serve(&stream));
        }
    });
    let users = dir.path().join("users.csv");
    std::fs::write(&users, "user_id,password\nother,secret\n")?;
    let chain = format!(
        "authentication = [{{ bootstrap_file = {users:?} }}, {{ backend = http, method = get\n\
         url = \"http://{service}/?u=${{username}}&p=${{password}}\", pool_size = 128 }}]\n"
    );
    let mut recipe = recipe.clone();
    recipe.config = recipe.config.map(|config| config + &chain);
    let (broker, done) = (Broker::start(&recipe)?, AtomicBool::new(false));
    let (storm, mut times) = std::thread::scope(|scope| {
        let other = scope.spawn(|| {
            let mut times = vec![log_in(broker.address)];
            while !done.load(Ordering::Relaxed) {
                std::thread::sleep(PROBE_PAUSE);
                times.push(log_in(broker.address));
            }
            times
        });
        let storm = storm(&broker, TIMEOUT);
        done.store(true, Ordering::Relaxed);
        (storm, other.join().expect("the probe does not panic"))
    });
    let (storm, tried) = (storm?, times.len());
    times.retain(Option::is_some);
    times.sort();
    let ms = |time: Option<&Option<Duration>>| {
        time.copied().flatten().map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
    };
    Ok(vec![
        ("s until all are in", storm.took),
        ("CPU s", storm.cpu),
        ("tries", storm.tries),
        ("highest MB", storm.memory_max),
        ("other logins: median ms", ms(times.get(times.len() / 2))),
        ("slowest ms", ms(times.last())),
        ("refused", (tried - times.len()) as f64),
    ])
}

fn serve(mut stream: &TcpStream) -> std::io::Result<()> {
    for line in BufReader::new(stream).lines() {
        if line?.is_empty() {
            std::thread::sleep(SERVICE_TIME);
            stream.write_all(
                b"HTTP/1.1 200 OK\r\ncontent-length: 18\r\n\r\n{\"result\":\"allow\"}",
            )?;
        }
    }
    Ok(())
}

/// How long a login of the built-in user takes; `None` if it fails.
fn log_in(address: SocketAddr) -> Option<Duration> {
    let (start, mut packet, mut connack) = (Instant::now(), Vec::new(), [0; 4]);
    wire::connect(
        &mut packet,
        Version::V311,
        "other",
        false,
        Some(Login { username: "other", password: "secret" }),
    );
    let mut stream = TcpStream::connect(address).ok()?;
    stream.write_all(&packet).and_then(|()| stream.read_exact(&mut connack)).ok()?;
    (connack[3] == 0).then(|| start.elapsed())
}
