package nodebuild

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
)

// installScript unpacks the package $1 and its dependencies into the running system. It keeps their files
// in the folder $2, below a name that changes with the base. They come from the base's own archive, so
// mksquashfs writes the same bytes as on a machine with that Debian release. Its standard output has
// only notes for the user.
const installScript = `set -e
exec 3>&1 1>&2
dir="$2/$1-$(cksum </var/lib/dpkg/status | cut -d' ' -f1)"
if [ ! -d "$dir" ]; then
	echo "the builder downloads $1 from Debian's archive; later builds take it from the cache" >&3
	rm -rf "$2/$1"-*
	mkdir -p "$dir.new/partial"
	apt="apt-get -qq -o Acquire::Languages=none -o APT::Sandbox::User=root -o Dir::Cache::Archives=$dir.new"
	$apt update --error-on=any
	$apt install --download-only --no-install-recommends "$1"
	sync "$dir.new"/*.deb
	mv "$dir.new" "$dir"
fi
for file in "$dir"/*.deb; do
	dpkg-deb --fsys-tarfile "$file" | tar -x --keep-directory-symlink -C /
done`

// installTools adds the programs that a job needs to a throw-away VM. Any other machine must have them.
func (s *server) installTools(ctx context.Context, r *request) error {
	needs := [][2]string{{"mksquashfs", "squashfs-tools"}}
	if r.Image != nil && r.Image.Plan.usesGit() {
		needs = append(needs, [2]string{"git", "git"})
	}
	for _, need := range needs {
		if _, err := exec.LookPath(need[0]); err == nil || !s.throwAway {
			continue
		}
		var out bytes.Buffer
		cmd := exec.CommandContext(ctx, "/bin/sh", "-c", installScript, "install", need[1], filepath.Join(s.cache.dir, "tools"))
		cmd.Stdout, cmd.Stderr = noteWriter{s}, &out
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("the builder cannot get %s from Debian's archive, which its node must be able to reach: %w\n%s",
				need[1], err, bytes.TrimSpace(out.Bytes()))
		}
	}
	return nil
}

// A noteWriter sends each write to form as a note.
type noteWriter struct{ s *server }

func (w noteWriter) Write(p []byte) (int, error) {
	if note := bytes.TrimSpace(p); len(note) > 0 {
		return len(p), w.s.send(reply{Note: string(note)})
	}
	return len(p), nil
}
