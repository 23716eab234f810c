//! The auto traits of each public type and future. A program can rely on them although no signature names them, and a private
//! field can remove them. The test is that this file compiles.
#![expect(dead_code, reason = "these functions only have to compile")]

use std::future::ready;
use std::panic::{RefUnwindSafe, UnwindSafe};

use redlock_quorum::*;

fn any<T>() -> T {
    unreachable!("no function of this file is called")
}

fn values() {
    fn check<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}

    check::<AcquireError>();
    check::<Backoff>();
    check::<BootstrapError>();
    check::<ConnectError>();
    check::<Diagnosis>();
    check::<ElectionStatus>();
    check::<ExtendError>();
    check::<FencingAfterDataLoss>();
    check::<FencingToken>();
    check::<Finding>();
    check::<Finished<()>>();
    check::<Held>();
    check::<InspectError>();
    check::<Inspection>();
    check::<JobHealth>();
    check::<JobHistory>();
    check::<JobStatus>();
    check::<Leader>();
    check::<LeaderChange>();
    check::<ListedLock>();
    check::<LockList>();
    check::<LossCause>();
    check::<LostError>();
    check::<NodeConfig>();
    check::<NodeDiagnosis>();
    check::<NodeReport>();
    check::<Nodes>();
    check::<Once<()>>();
    check::<Success<()>>();
    check::<Period>();
    check::<PeriodState>();
    check::<PeriodStatus>();
    check::<RunDoubt>();
    check::<Tried<()>>();
    check::<ProclaimError>();
    check::<RedlockBuilder>();
    check::<ReleaseError>();
    check::<Renewal>();
    check::<Report>();
    check::<RestartProtection>();
    check::<Role>();
    check::<RunError>();
    check::<SettingsError>();
    check::<Severity>();
    check::<Skipped>();
    check::<ValidityError>();
    check::<WaitBy>();
    check::<testing::Coverage>();
    check::<testing::Exploration>();
    check::<testing::Failure>();
    check::<testing::FaultKind>();
    check::<testing::FaultPlan>();
    check::<testing::Faults>();
    check::<testing::FencedStore<()>>();
    check::<testing::MemoryNodes>();
    check::<testing::Outages>();
    check::<testing::Partition>();
    check::<testing::Skew>();
    check::<testing::Slowness>();
    check::<testing::StaleToken>();
}

fn errors() {
    fn check<T: std::error::Error + 'static>() {}

    check::<AcquireError>();
    check::<BootstrapError>();
    check::<ConnectError>();
    check::<ExtendError>();
    check::<InspectError>();
    check::<LostError>();
    check::<ProclaimError>();
    check::<ReleaseError>();
    check::<RunError>();
    check::<SettingsError>();
    check::<ValidityError>();
}

fn handles() {
    fn check<T: Send + Sync + Unpin>() {}

    check::<AnyLock>();
    check::<Election>();
    check::<FencedGuard>();
    check::<FencedMutex>();
    check::<Guard>();
    check::<LeaderHandle>();
    check::<Leadership>();
    check::<LockHandle>();
    check::<Mutex>();
    check::<MutexAll>();
    check::<Observer>();
    check::<OnceJob>();
    check::<Redlock>();
    check::<RwLock>();
    check::<Semaphore>();
    check::<blocking::AnyLock>();
    check::<blocking::Election>();
    check::<blocking::FencedGuard>();
    check::<blocking::FencedMutex>();
    check::<blocking::Guard>();
    check::<blocking::Leadership>();
    check::<blocking::Mutex>();
    check::<blocking::MutexAll>();
    check::<blocking::Observer>();
    check::<blocking::OnceJob>();
    check::<blocking::Redlock>();
    check::<blocking::RwLock>();
    check::<blocking::Semaphore>();
    check::<testing::Process>();
}

fn simulation() {
    fn check<T: Unpin>() {}

    check::<testing::Simulation>();
}

fn futures_that_are_sync() {
    fn check(_: impl Future + Send + Sync) {}

    check(Redlock::connect(""));
    check(testing::with_stalls(ready(()), || None));
    check(any::<RedlockBuilder>().connect());
    check(any::<Redlock>().bootstrap());
    check(any::<Redlock>().reconfigure());
    check(any::<Redlock>().shutdown(any()));
    check(any::<Mutex>().acquire());
    check(any::<Mutex>().try_acquire());
    check(any::<Mutex>().run(|_| ready(())));
    check(any::<Mutex>().try_run(|_| ready(())));
    check(any::<Mutex>().run_to_end(|_| ready(())));
    check(any::<Mutex>().inspect());
    check(any::<Mutex>().force_release());
    check(any::<FencedMutex>().acquire());
    check(any::<FencedMutex>().try_acquire());
    check(any::<FencedMutex>().run(|_, _| ready(())));
    check(any::<FencedMutex>().try_run(|_, _| ready(())));
    check(any::<FencedMutex>().run_to_end(|_, _| ready(())));
    check(any::<FencedMutex>().inspect());
    check(any::<FencedMutex>().force_release());
    check(any::<MutexAll>().acquire());
    check(any::<MutexAll>().try_acquire());
    check(any::<MutexAll>().run(|_| ready(())));
    check(any::<MutexAll>().try_run(|_| ready(())));
    check(any::<MutexAll>().run_to_end(|_| ready(())));
    check(any::<Semaphore>().acquire());
    check(any::<Semaphore>().try_acquire());
    check(any::<Semaphore>().run(|_| ready(())));
    check(any::<Semaphore>().try_run(|_| ready(())));
    check(any::<Semaphore>().run_to_end(|_| ready(())));
    check(any::<Semaphore>().inspect());
    check(any::<Guard>().lost());
    check(any::<Guard>().shutting_down());
    check(any::<Guard>().run_until_lost(ready(())));
    check(any::<Guard>().extend(any()));
    check(any::<Guard>().release());
    check(any::<FencedGuard>().lost());
    check(any::<FencedGuard>().shutting_down());
    check(any::<FencedGuard>().run_until_lost(ready(())));
    check(any::<FencedGuard>().extend(any()));
    check(any::<FencedGuard>().release());
    check(any::<LockHandle>().lost());
    check(any::<LockHandle>().shutting_down());
    check(any::<LockHandle>().run_until_lost(ready(())));
    check(any::<LockHandle>().extend(any()));
    check(any::<Leadership>().lost());
    check(any::<Leadership>().shutting_down());
    check(any::<Leadership>().run_until_lost(ready(())));
    check(any::<Leadership>().proclaim(""));
    check(any::<LeaderHandle>().lost());
    check(any::<LeaderHandle>().shutting_down());
    check(any::<LeaderHandle>().run_until_lost(ready(())));
    check(any::<LeaderHandle>().proclaim(""));
    check(any::<Leadership>().resign());
    check(any::<&mut Observer>().changed());
    check(any::<Election>().run(|_| ready(())));
    check(any::<Election>().campaign());
    check(any::<Election>().leader());
    check(any::<OnceJob>().run(|_| ready(())));
    check(any::<OnceJob>().run_on_schedule(|_, _| ready(())));
    check(any::<OnceJob>().inspect());
    check(any::<OnceJob>().history());
    check(any::<OnceJob>().forget());
    check(any::<&testing::Faults>().finished());
}

fn futures_that_are_send() {
    fn check(_: impl Future + Send) {}

    check(any::<Redlock>().locks("", 1));
    check(any::<Redlock>().diagnose());
    check(any::<Mutex>().run_blocking(|_| ()));
    check(any::<FencedMutex>().run_blocking(|_, _| ()));
    check(any::<MutexAll>().run_blocking(|_| ()));
    check(any::<MutexAll>().inspect());
    check(any::<MutexAll>().force_release());
    check(any::<Semaphore>().run_blocking(|_| ()));
    check(any::<Semaphore>().force_release());
    check(any::<AnyLock>().acquire());
    check(any::<AnyLock>().try_acquire());
    check(any::<AnyLock>().run(|_| ready(())));
    check(any::<AnyLock>().try_run(|_| ready(())));
    check(any::<AnyLock>().run_to_end(|_| ready(())));
    check(any::<AnyLock>().run_blocking(|_| ()));
    check(any::<AnyLock>().inspect());
    check(any::<AnyLock>().force_release());
    check(any::<Election>().try_run(|_| ready(())));
    check(any::<Election>().run_to_end(|_| ready(())));
    check(any::<Election>().try_campaign());
    check(any::<Election>().force_release());
    check(any::<OnceJob>().run_to_end(|_| ready(())));
    check(any::<OnceJob>().force_release());
}

fn boxed_futures() {
    fn check(_: impl Future + Send + Unpin) {}

    check(any::<Mutex>().into_future());
    check(any::<FencedMutex>().into_future());
    check(any::<MutexAll>().into_future());
    check(any::<Semaphore>().into_future());
    check(any::<AnyLock>().into_future());
}

fn futures_of_the_store() {
    fn check(_: impl Future + Send + Sync + UnwindSafe + RefUnwindSafe) {}

    check(any::<&testing::FencedStore<()>>().read(any()));
    check(any::<&testing::FencedStore<()>>().write(any(), ()));
}

fn futures_of_sections() {
    fn check(_: impl Future + Send + Sync + RefUnwindSafe) {}

    check(any::<testing::Process>().critical_section("", ready(())));
    check(any::<testing::Process>().limited_section("", 1, ready(())));
    check(any::<testing::Process>().read_section("", ready(())));
    check(any::<testing::Process>().write_section("", ready(())));
}
