//! Verifies and hashes passwords on a small dedicated thread pool. Each thread reuses its scratch
//! memory. `spanmq_access::CheckQueue` decides the order, and correct passwords are cached.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use spanmq_access::{
    CheckQueue, EnqueueResult, LoginIdentity, PasswordHash, Requester, Scratch, Ticket, Verified,
};
use spanmq_api::ports::{HashWork, PasswordsView};
use spanmq_mqtt::ports::BoxFuture;
use tokio::sync::{oneshot, watch};

/// Maximum number of concurrent password checks, given enough cores. Each takes 19 MiB of memory.
const THREADS_MAX: usize = 8;
/// The node's memory for each concurrent check, so that the checks take at most about a seventh of it.
const NODE_BYTES_PER_THREAD: u64 = 128 << 20;
/// Maximum number of queued checks. In a longer queue, clients would time out many times before
/// their turn.
const WAITING_MAX: usize = 10_000;
/// An idle thread exits after this long, which frees its memory.
const IDLE: Duration = Duration::from_secs(10);

/// A job for a password thread. Returns whether the password was correct, or `None` for a hashing
/// job.
type Work = Box<dyn FnOnce(&mut Scratch) -> Option<bool> + Send>;

/// A request to verify a client's password against a hash.
pub(crate) struct Check {
    pub(crate) who: LoginIdentity,
    pub(crate) user_id: String,
    pub(crate) password: Bytes,
    pub(crate) hash: PasswordHash,
    /// The check always fails. The hash is a dummy that only makes it take as long as a real check.
    pub(crate) is_decoy: bool,
}

/// The queue of password checks is full.
#[derive(Debug)]
pub(crate) struct Busy;

/// The thread pool for password checks, and its queue.
#[derive(Clone)]
pub(crate) struct Passwords(Arc<Inner>);

struct Inner {
    pool: Mutex<Pool>,
    wake: Condvar,
    threads_max: usize,
    /// How many threads the node's cores and memory allow. Those are known only after the pool is created.
    threads_fitting: OnceLock<usize>,
    verified: Mutex<Verified>,
    /// Changes when this node has added a password to `verified`.
    added: watch::Sender<()>,
    counts: Counts,
}

struct Pool {
    queue: CheckQueue<Work>,
    threads: usize,
    idle: usize,
}

#[derive(Default)]
struct Counts {
    right: AtomicU64,
    wrong: AtomicU64,
    remembered: AtomicU64,
    refused: AtomicU64,
}

impl Passwords {
    pub(crate) fn new() -> Self {
        Self::with(THREADS_MAX, WAITING_MAX)
    }

    fn with(threads_max: usize, waiting_max: usize) -> Self {
        Self(Arc::new(Inner {
            pool: Mutex::new(Pool { queue: CheckQueue::new(waiting_max), threads: 0, idle: 0 }),
            wake: Condvar::new(),
            threads_max,
            threads_fitting: OnceLock::new(),
            verified: Mutex::new(Verified::new(rand::random(), rand::random())),
            added: watch::Sender::new(()),
            counts: Counts::default(),
        }))
    }

    /// Verifies a password: immediately if it is cached as correct, otherwise through the queue.
    /// Dropping the future cancels a queued check. A check that has already started still caches
    /// its result.
    pub(crate) fn check(&self, check: Check) -> BoxFuture<Result<bool, Busy>> {
        let Check { who, user_id, password, hash, is_decoy } = check;
        if !is_decoy && self.0.verified.lock().knows(&user_id, &hash, &password) {
            self.0.counts.remembered.fetch_add(1, Ordering::Relaxed);
            return Box::pin(std::future::ready(Ok(true)));
        }
        let (sender, receiver) = oneshot::channel();
        let inner = self.0.clone();
        let work = move |scratch: &mut Scratch| {
            // Check the cache again: the same password may have been verified while this was
            // queued.
            let known = !is_decoy && inner.verified.lock().knows(&user_id, &hash, &password);
            let right = known || hash.verify(&password, scratch) && !is_decoy;
            if right && !known {
                inner.verified.lock().remember(&user_id, &hash, &password);
                inner.added.send_replace(());
            }
            let counts = &inner.counts;
            if right { &counts.right } else { &counts.wrong }.fetch_add(1, Ordering::Relaxed);
            let _ = sender.send(right);
            Some(right)
        };
        let waiting = self.join(Requester::Client, who, Box::new(work));
        Box::pin(async move {
            let _waiting = waiting;
            receiver.await.map_err(|_| Busy)
        })
    }

    /// Queues a hashing job. The job is dropped if the queue is full or the future is dropped
    /// first.
    pub(crate) fn hash(&self, work: HashWork) -> BoxFuture<()> {
        let (sender, receiver) = oneshot::channel();
        let work = move |scratch: &mut Scratch| {
            work(scratch);
            let _ = sender.send(());
            None
        };
        let nobody = LoginIdentity::new("", std::net::Ipv4Addr::UNSPECIFIED.into());
        let waiting = self.join(Requester::Operator, nobody, Box::new(work));
        Box::pin(async move {
            let _waiting = waiting;
            let _ = receiver.await;
        })
    }

    /// Locks the cache of correct passwords.
    pub(crate) fn cache(&self) -> MutexGuard<'_, Verified> {
        self.0.verified.lock()
    }

    /// A receiver that changes when this node has verified a further password.
    pub(crate) fn watch_verified(&self) -> watch::Receiver<()> {
        self.0.added.subscribe()
    }

    /// The number of checks that can run at once.
    pub(crate) fn threads_max(&self) -> usize {
        self.0.threads_max()
    }

    pub(crate) fn view(&self) -> PasswordsView {
        let cached = self.cache().count();
        let Counts { right, wrong, remembered, refused } = &self.0.counts;
        let get = |count: &AtomicU64| count.load(Ordering::Relaxed);
        PasswordsView {
            right: get(right),
            wrong: get(wrong),
            remembered: get(remembered),
            refused: get(refused),
            waiting: self.0.pool.lock().queue.waiting(),
            cached,
        }
    }

    /// Queues a job, and starts a thread if needed. If the queue is full, a job is dropped, which
    /// closes its result channel.
    fn join(&self, requester: Requester, who: LoginIdentity, work: Work) -> Option<QueuedCheck> {
        let mut pool = self.0.pool.lock();
        let (ticket, refused) = match pool.queue.join(Instant::now(), requester, who, work) {
            EnqueueResult::Queued(ticket) => (Some(ticket), None),
            EnqueueResult::QueuedWithEviction(ticket, refused) => (Some(ticket), Some(refused)),
            EnqueueResult::Full(refused) => (None, Some(refused)),
        };
        if refused.is_some() {
            self.0.counts.refused.fetch_add(1, Ordering::Relaxed);
        }
        if pool.queue.waiting() > pool.idle && pool.threads < self.0.threads_max() {
            let inner = self.0.clone();
            let started = std::thread::Builder::new()
                .name("passwords".to_owned())
                .spawn(move || inner.serve());
            match started {
                Ok(_) => pool.threads += 1,
                // Only log it: an existing thread runs the job, or the next job starts a thread.
                Err(error) => tracing::error!(%error, "cannot start a thread for password checks"),
            }
        }
        drop(pool);
        self.0.wake.notify_one();
        Some(QueuedCheck { inner: self.0.clone(), ticket: ticket? })
    }
}

/// Guard for a queued job. Dropping it removes the job from the queue, unless it has already
/// started.
struct QueuedCheck {
    inner: Arc<Inner>,
    ticket: Ticket,
}

impl Drop for QueuedCheck {
    fn drop(&mut self) {
        let work = self.inner.pool.lock().queue.leave(self.ticket);
        // Drop the job outside the lock.
        drop(work);
    }
}

impl Inner {
    fn threads_max(&self) -> usize {
        let fitting = || spanmq_host::threads_for(NODE_BYTES_PER_THREAD);
        self.threads_max.min(*self.threads_fitting.get_or_init(fitting))
    }

    /// The main loop of a password thread: runs queued jobs until it has been idle for too long.
    fn serve(&self) {
        let mut scratch = Scratch::default();
        let mut pool = self.pool.lock();
        loop {
            if let Some((who, work)) = pool.queue.next(Instant::now()) {
                drop(pool);
                // Catch a panic so that the thread survives. The caller sees its channel close.
                let done = catch_unwind(AssertUnwindSafe(|| work(&mut scratch)));
                pool = self.pool.lock();
                if let Ok(Some(right)) = done {
                    pool.queue.checked(Instant::now(), &who, right);
                }
                continue;
            }
            pool.idle += 1;
            let timed_out = self.wake.wait_for(&mut pool, IDLE).timed_out();
            pool.idle -= 1;
            if timed_out && pool.queue.waiting() == 0 {
                pool.threads -= 1;
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use spanmq_access::HashScheme;

    use super::*;

    fn hashed(password: &str) -> PasswordHash {
        let scheme = HashScheme::Bcrypt { salt_rounds: 4 };
        scheme.hash(&password.into(), [1; 16], &mut Scratch::default()).unwrap()
    }

    fn check(name: &str, password: &'static str, hash: Option<&PasswordHash>) -> Check {
        Check {
            who: LoginIdentity::new(name, [127, 0, 0, 1].into()),
            user_id: name.to_owned(),
            password: Bytes::from_static(password.as_bytes()),
            hash: hash.cloned().unwrap_or_else(|| HashScheme::Bcrypt { salt_rounds: 4 }.decoy()),
            is_decoy: hash.is_none(),
        }
    }

    /// Keeps the only thread busy until the sender is dropped.
    async fn occupy(passwords: &Passwords) -> (mpsc::Sender<()>, tokio::task::JoinHandle<()>) {
        let (release, held) = mpsc::channel::<()>();
        let (begun, begins) = oneshot::channel();
        let work = passwords.hash(Box::new(move |_| {
            let _ = begun.send(());
            let _ = held.recv();
        }));
        let work = tokio::spawn(work);
        begins.await.unwrap();
        (release, work)
    }

    #[tokio::test]
    async fn correct_password_is_cached_and_wrong_one_is_checked_each_time() {
        let (passwords, stored) = (Passwords::with(2, 10), hashed("secret"));
        for _ in 0..3 {
            assert!(passwords.check(check("ann", "secret", Some(&stored))).await.unwrap());
            assert!(!passwords.check(check("ann", "guess", Some(&stored))).await.unwrap());
            assert!(!passwords.check(check("bob", "secret", None)).await.unwrap());
        }
        let expected =
            PasswordsView { right: 1, wrong: 6, remembered: 2, refused: 0, waiting: 0, cached: 1 };
        assert_eq!(passwords.view(), expected);
    }

    #[tokio::test]
    async fn queued_check_is_skipped_if_the_client_disconnects() {
        let (passwords, stored) = (Passwords::with(1, 10), hashed("secret"));
        let (release, work) = occupy(&passwords).await;
        let leaves = passwords.check(check("ann", "secret", Some(&stored)));
        let stays = passwords.check(check("bob", "secret", Some(&stored)));
        assert_eq!(passwords.view().waiting, 2);
        drop(leaves);
        assert_eq!(passwords.view().waiting, 1);
        drop(release);
        assert!(stays.await.unwrap());
        work.await.unwrap();
        assert_eq!(passwords.view().right, 1);
    }

    #[tokio::test]
    async fn result_of_a_started_password_check_is_cached_even_if_the_client_disconnects() {
        let (passwords, stored) = (Passwords::with(1, 10), hashed("secret"));
        let begun = passwords.check(check("ann", "secret", Some(&stored)));
        // Wait until the thread has taken the check; it may already have finished it.
        while passwords.view().waiting > 0 {
            tokio::task::yield_now().await;
        }
        drop(begun);
        // Wait for the check to finish, by queueing an empty job behind it on the only thread.
        passwords.hash(Box::new(|_| {})).await;
        assert!(passwords.check(check("ann", "secret", Some(&stored))).await.unwrap());
        assert_eq!((passwords.view().right, passwords.view().remembered), (1, 1));
    }

    #[tokio::test]
    async fn check_is_refused_immediately_when_the_queue_is_full() {
        let (passwords, stored) = (Passwords::with(1, 1), hashed("secret"));
        let (release, _work) = occupy(&passwords).await;
        let waits = passwords.check(check("ann", "secret", Some(&stored)));
        assert!(passwords.check(check("bob", "secret", Some(&stored))).await.is_err());
        assert_eq!(passwords.view().refused, 1);
        drop(release);
        assert!(waits.await.unwrap());
    }

    #[tokio::test]
    async fn password_thread_survives_a_panicking_job() {
        let passwords = Passwords::with(1, 10);
        passwords.hash(Box::new(|_| panic!("on purpose"))).await;
        passwords.hash(Box::new(|_| {})).await;
        assert!(passwords.check(check("ann", "x", Some(&hashed("x")))).await.unwrap());
    }
}
