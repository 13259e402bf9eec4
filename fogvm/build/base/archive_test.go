package base

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestSecurityMirror(t *testing.T) {
	mirror := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/both/debian-security/dists/bookworm-security/InRelease" {
			http.NotFound(w, r)
			return
		}
		_, _ = io.WriteString(w, "Date: Sat, 11 Jul 2026 10:16:37 UTC\n")
	}))
	defer mirror.Close()
	for from, want := range map[string]string{
		DefaultMirror:                DefaultSecurityMirror,
		mirror.URL + "/both/debian":  mirror.URL + "/both/debian-security",
		mirror.URL + "/alone/debian": DefaultSecurityMirror,
		"http://snapshot.debian.org/archive/debian/20250520T000000Z": "http://snapshot.debian.org/archive/debian-security/20250520T000000Z",
	} {
		if got := securityMirror(t.Context(), from, "bookworm"); got != want {
			t.Errorf("%s: security updates from %s, want %s", from, got, want)
		}
	}
}

func TestSources(t *testing.T) {
	got := aptSources(Options{
		Suite:  "bookworm",
		Mirror: "http://snapshot.debian.org/archive/debian/20250520T000000Z", SecurityMirror: "http://mirror.example/sec",
	}, "/k.gpg")
	want := []string{
		"deb [signed-by=/k.gpg check-valid-until=no] http://snapshot.debian.org/archive/debian/20250520T000000Z bookworm main",
		"deb [signed-by=/k.gpg check-valid-until=no] http://snapshot.debian.org/archive/debian/20250520T000000Z bookworm-updates main",
		"deb [signed-by=/k.gpg] http://mirror.example/sec bookworm-security main",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// apt rejects an archive signed by a key that only the host trusts, and an expired archive unless
// it is a snapshot.
func TestAptTrustsOnlyDebiansKeys(t *testing.T) {
	for _, tool := range []string{"apt-get", "gpg"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skipf("needs %s", tool)
		}
	}
	top := t.TempDir()
	home := filepath.Join(top, "gnupg")
	sh := func(script string, args ...string) (string, error) {
		cmd := exec.CommandContext(t.Context(), "sh", append([]string{"-euc", script, top}, args...)...)
		cmd.Env = append(os.Environ(), "GNUPGHOME="+home, "LC_ALL=C")
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	if out, err := sh(`
		mkdir -m 700 "$GNUPGHOME"
		gpg -q --batch --passphrase '' --quick-gen-key them@example.org ed25519 sign never
		gpg --export >"$0/theirs.gpg"
		for place in now old/20250520T000000Z; do
			mkdir -p "$0/www/$place/dists/bookworm/main/binary-amd64"
			: >"$0/www/$place/dists/bookworm/main/binary-amd64/Packages"
			sum=$(sha256sum <"$0/www/$place/dists/bookworm/main/binary-amd64/Packages" | cut -d ' ' -f 1)
			printf 'Suite: bookworm\nCodename: bookworm\nComponents: main\nArchitectures: amd64\nDate: Tue, 20 May 2025 00:00:00 UTC\nValid-Until: Tue, 27 May 2025 00:00:00 UTC\nSHA256:\n %s 0 main/binary-amd64/Packages\n' "$sum" |
				gpg -q --clearsign >"$0/www/$place/dists/bookworm/InRelease"
		done
		gpgconf --kill all`); err != nil {
		t.Fatalf("make an archive: %v\n%s", err, out)
	}
	server := httptest.NewServer(http.FileServer(http.Dir(filepath.Join(top, "www"))))
	defer server.Close()
	keys, remove, err := writeKeys(top, true)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := remove(); err != nil {
			t.Error(err)
		}
	}()
	for _, tt := range []struct{ name, place, keys, want string }{
		{"another's archive", "now", keys, "NO_PUBKEY"},
		{"an expired archive", "now", filepath.Join(top, "theirs.gpg"), "is expired"},
		{"a snapshot", "old/20250520T000000Z", filepath.Join(top, "theirs.gpg"), ""},
	} {
		// In every case the host's own keyring contains the foreign key.
		out, err := sh(`
			rm -rf "$0/apt"
			mkdir -p "$0/apt/lists/partial" "$0/apt/cache/archives/partial" "$0/apt/trusted.gpg.d" "$0/apt/parts"
			cp "$0/theirs.gpg" "$0/apt/trusted.gpg.d"
			echo "$1" >"$0/apt/sources.list"
			apt-get update -o Dir::Etc="$0/apt" -o Dir::Etc::SourceList="$0/apt/sources.list" -o Dir::Etc::SourceParts="$0/apt/parts" \
				-o Dir::Etc::TrustedParts="$0/apt/trusted.gpg.d" -o Dir::State="$0/apt" -o Dir::State::Lists="$0/apt/lists" \
				-o Dir::Cache="$0/apt/cache" -o APT::Architecture=amd64 -o APT::Sandbox::User=root -o Acquire::Languages=none -o Acquire::Check-Valid-Until=true -o Acquire::Check-Date=true \
				-o APT::Update::Error-Mode=any -o Acquire::http::Proxy=DIRECT`,
			aptSources(Options{Suite: "bookworm", Mirror: server.URL + "/" + tt.place}, tt.keys)[0])
		if (err == nil) != (tt.want == "") || !strings.Contains(out, tt.want) {
			t.Errorf("%s: %v, want %q:\n%s", tt.name, err, tt.want, out)
		}
	}
}
