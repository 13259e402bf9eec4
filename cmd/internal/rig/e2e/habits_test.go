//go:build e2e

package e2e

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"
)

// dockerHabits runs with form as $1, an instance with one replica as $2, and a volume at /data.
const dockerHabits = `set -o pipefail
mkdir -p site/css; echo page >site/index.html; echo style >site/css/a.css; ln -s index.html site/link; chmod 750 site/css
"$1" cp site "$2":/data
echo newer >site/index.html; "$1" cp site/. "$2"/0:data/site
"$1" cp "$2":/data/site back; diff -r --no-dereference site back; stat -c %a back/css
"$1" cp "$2":/missing . || echo "missing $?"
echo piped | "$1" manage exec "$2" -- cat
echo 'echo shell' | "$1" shell "$2"
printf 'a\nb\n' | while read -r word; do "$1" manage exec "$2" -- echo "$word"; done
echo tulip | "$1" secret set "$2" FLOWER --wait >/dev/null
echo ' rose' | "$1" manage exec -T "$2" -- cat /run/secrets/FLOWER -
"$1" wait "$2"`

func (u user) tryDockerHabits(t *testing.T, name string) {
	dir, err := os.MkdirTemp(u.f.dir, "habits-")
	must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	var talk strings.Builder
	cmd := u.command(ctx, "bash", "-ec", dockerHabits, "bash", u.form, name)
	cmd.Dir, cmd.Stderr, cmd.WaitDelay = dir, &talk, time.Minute
	want := "750\nmissing 3\npiped\nshell\na\nb\ntulip rose\n" + name + ": SUCCESS, 1/1 ready\n"
	if out, err := cmd.Output(); err != nil || string(out) != want || strings.Contains(talk.String(), "warning") {
		t.Errorf("%s: %v, got %q\n%s", name, err, out, &talk)
	}
}
