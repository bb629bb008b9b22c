# Shared by the scripts in this directory. Source it from the repository root.

target_dir=$(realpath -m "${CARGO_TARGET_DIR:-target}")

apt_install() {
    local root=()
    [ "$(id -u)" = 0 ] || root=(sudo)
    "${root[@]}" apt-get update -qq
    "${root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@"
}

# python_environment DIRECTORY REQUIREMENTS [PIP OPTION]...: makes a virtual environment, unless it already has these pins.
python_environment() {
    local directory=$1 requirements=$2
    shift 2
    cmp -s "$requirements" "$directory/installed" && return
    rm -rf "$directory"
    python3 -c 'import ensurepip, venv' 2>/dev/null || apt_install python3-venv
    python3 -m venv "$directory"
    "$directory/bin/pip" install --quiet --disable-pip-version-check --no-deps "$@" --requirement "$requirements"
    cp "$requirements" "$directory/installed"
}

# Names missing tools at the start. Installs the C compiler, make and OpenSSL's headers.
tools() {
    local missing=()
    for tool in cargo rustfmt cargo-clippy git python3 apt-get; do
        command -v "$tool" >/dev/null || missing+=("$tool")
    done
    if [ "${#missing[@]}" -gt 0 ]; then
        echo "missing: ${missing[*]} (rustfmt and clippy: rustup component add rustfmt clippy)" >&2
        return 1
    fi
    if ! command -v cc >/dev/null || ! command -v make >/dev/null || ! pkg-config --atleast-version=3 openssl 2>/dev/null; then
        apt_install gcc libc6-dev make pkg-config libssl-dev
    fi
    cargo --version
    python3 --version
}
