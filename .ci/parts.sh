# Runs checks as named parts, goes on after a failure, and sums them up. Source it from the repository root.
. .ci/common.sh

mkdir -p "$target_dir/reports"
reports=$(mktemp -d "$target_dir/reports/$(basename "$0")-XXXX")
# A test waits for much of its time, so one per core would leave cores idle.
tests_at_once=${CAROUSEL_TEST_JOBS:-$(($(nproc) < 10 ? $(nproc) + 2 : 12))}

# part NAME COMMAND...: runs the command in a subshell, and records its output, time and exit status. It may write a JUnit report to $junit.
# Never call it in a condition, or before `&&` or `||`: the shell would then ignore errors within the command.
part() {
    local name=$1 junit=$reports/$1.xml started=$SECONDS status
    shift
    printf '\n== %s\n' "$name"
    set +e
    (set -e; "$@") 2>&1 | tee "$reports/$name.log"
    status=$?
    set -e
    echo "$status $((SECONDS - started)) $name" >>"$reports/parts"
    echo "== $name: $([ "$status" = 0 ] && echo passed || echo FAILED) in $((SECONDS - started)) s"
}

# require NAME: ends the run unless that part has passed.
require() {
    grep -qx "0 [0-9]* $1" "$reports/parts" && return
    echo "the remaining parts need the part '$1', and did not run"
    summary
    exit 1
}

# together FIRST SECOND: runs two functions of parts at the same time. The output of the second comes last.
together() {
    # Unlike a background job, both sides of a pipeline get an interrupt from the terminal. Nothing flows through this one.
    set +e
    (set -e; "$2") >"$reports/output" 2>&1 | (set -e; "$1")
    local status=$?
    set -e
    cat "$reports/output"
    return "$status"
}

# Fails if a part has failed.
summary() {
    local result="all passed"
    .ci/report "$reports" || result=FAILED
    printf '\n%s in %d min %d s\n' "$result" $((SECONDS / 60)) $((SECONDS % 60))
    [ "$result" != FAILED ]
}

nextest_prefix=$PWD/.ci/.venv/nextest
PATH=$PATH:$nextest_prefix/bin

install_nextest() {
    command -v cargo-nextest && return
    if ! command -v micromamba >/dev/null; then
        echo "cargo-nextest is missing: install micromamba, or run: cargo install --locked cargo-nextest" >&2
        return 1
    fi
    micromamba create --quiet --yes --prefix "$nextest_prefix" --override-channels --channel conda-forge cargo-nextest=0.9.132
}

# nextest ARGUMENT...: Rust tests side by side, as the command of a part.
nextest() {
    printf '[profile.default.junit]\npath = "%s"\n' "$junit" >"$reports/nextest.toml"
    cargo nextest run --workspace --config-file .ci/nextest.toml --tool-config-file "ci:$reports/nextest.toml" \
        --test-threads "$tests_at_once" "$@"
}

# compat ARGUMENT...: Python tests, as the command of a part.
compat() {
    tests/compat/run --junit-xml "$junit" "$@"
}
