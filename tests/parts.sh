# shellcheck shell=bash
# The parts of `tests/run --all`. Each must end within 30 minutes on two cores, after the build.
# CONTRIBUTING.md and the GitHub workflow name them, too.
# shellcheck disable=SC2034,SC2154 # tests/run reads PARTS, and tests/steps.sh sets `runnable`

PARTS='installed redis valkey redis-6.2 matrix matrix-redis matrix-valkey in-memory explorations simulator exhaustive new-seeds checks macos package'

# The tests that use no server, and whose long versions need a core for minutes.
EXHAUSTIVE='binary(exhaustive)' SIMULATOR='binary(simulation)' EXPLORATIONS='binary(exploration)'
IN_MEMORY="(($HEAVY | $EXTRA_HEAVY) and binary(it))"
WITH_SERVERS="not ($EXHAUSTIVE | $SIMULATOR | $EXPLORATIONS | $IN_MEMORY | binary(matrix))"

# Most tests need Redis 7 for their own commands. These run on Redis 6.2, beside those of each commit.
ALSO_ON_OLD_REDIS='test(/^locks::hold_limits::/) | test(/^locks::inspect::/) | test(/^locks::quorum::/)
    | test(/^locks::renewal_and_loss::/) | test(/^locks::extend_and_release::extend_/) | test(/^locks::rwlock::.*after_a_restart/)
    | test(/^faults::data_loss::/) | test(/^faults::durable_servers::/) | test(/^faults::restart_protection::/)
    | test(/^servers::sentinel::/) | test(/^servers::shipped::/) | test(redis_cluster_member)
    | test(=shipped_servers_keep_their_locks_in_a_restart)'

# long COMMAND...: runs a command with the long versions of the tests, and their time limits.
long() { REDLOCK_TEST_SIZE=full NEXTEST_PROFILE=all "$@"; }

# compute FILTER [OPTION...]: runs tests in an optimized build.
compute() {
    cargo nextest run --profile compute --cargo-profile long --workspace --all-features --locked \
        --test simulation --test exhaustive --test exploration --test it --run-ignored all -E "$runnable and ($1)" "${@:2}"
}

# compute_part NAME FILTER
compute_part() {
    step "$1: optimized build" compute "$2" --no-run
    long step "$1: tests" compute "$2"
}

run_part() {
    case $1 in
        installed) long step "$1: tests on $(version_of redis-server)" run_tests "$WITH_SERVERS" ;;
        # Without versions, so that the nightly run finds problems with new releases.
        redis | valkey) long test_on "$1-server" "$WITH_SERVERS" "$1: tests" ;;
        redis-6.2) long test_on "$OLD_REDIS" "($ON_OTHER_SERVERS | $ALSO_ON_OLD_REDIS) and not ($NEED_REDIS_7)" "$1: tests" ;;
        matrix) long step "$1: cells on $(version_of redis-server)" run_tests 'binary(matrix)' ;;
        matrix-redis | matrix-valkey) long test_on "${1#matrix-}-server" 'binary(matrix)' "$1: cells" ;;
        in-memory) compute_part "$1" "$IN_MEMORY" ;;
        explorations) compute_part "$1" "$EXPLORATIONS" ;;
        simulator) compute_part "$1" "$SIMULATOR" ;;
        exhaustive) compute_part "$1" "$EXHAUSTIVE" ;;
        new-seeds) step "$1" tests/new-seeds ;;
        checks)
            step "$1: each feature" .ci/check features
            step "$1: refusals without TLS" cargo test --quiet --locked -p redlock-quorum --features serde --lib --test it \
                -- tls_address_without_the_feature client::settings::
            step "$1: fuzz target" .ci/check fuzz_target
            ;;
        macos) step "$1" .ci/check macos ;;
        package) step "$1" tests/package ;;
    esac
}
