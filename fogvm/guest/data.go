package guest

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/guestwire/seed"
	"github.com/formthefog/formation/store/run"
)

const maxConflicts = 100 // lines of guestwire.ConflictsFile

// describeConflict returns one line for the owner.
func describeConflict(d run.Data, s run.Seed, c seed.Conflict) string {
	local, inside := strings.TrimSuffix(s.Name, "/.")+"/"+c.Path, func(rel string) string { return showPlace(d, s.Place, rel) }
	if s.File {
		local = s.Name
	}
	switch c.Kind {
	case seed.KeptDeleted:
		return fmt.Sprintf("%q was deleted locally, but the service has written to it, so it stays at %q", local, inside(c.Path))
	case seed.Resurrected:
		return fmt.Sprintf("%q was changed locally and deleted by the service, so it is back at %q", local, inside(c.Path))
	}
	return fmt.Sprintf("conflict: %q was changed locally and by the service; the service's version stays at %q, and the other is at %q",
		local, inside(c.Path), inside(c.Copy))
}

// findMountPath returns the path at which the app sees a whole volume, or else the volume's own path.
func findMountPath(d run.Data, volume string) string {
	at := slices.IndexFunc(d.Views, func(v run.View) bool { return v.Place == run.Place{Volume: volume} })
	if at < 0 || !slices.Contains(d.Hidden, volume) {
		return volume
	}
	return d.Views[at].Path
}

// showPlace returns the path at which the app sees a file below a place.
func showPlace(d run.Data, p run.Place, rel string) string {
	sub := path.Join("/", p.Sub, rel)
	if !slices.Contains(d.Hidden, p.Volume) && p.Sub == "" {
		return path.Join(p.Volume, sub)
	}
	for _, v := range d.Views {
		if rest, ok := strings.CutPrefix(sub+"/", strings.TrimSuffix("/"+v.Sub, "/")+"/"); ok && v.Volume == p.Volume {
			return path.Join(v.Path, rest)
		}
	}
	return path.Join(p.Volume, sub)
}
