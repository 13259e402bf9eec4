package written

import (
	"os"
	"slices"
)

// User is the account that runs the entrypoint.
type User struct{ UID, GID uint32 }

// followUser hands the app's files over to a new user, who could not write to them otherwise. Of root's files, the app's
// are those in its places, and in the folders that the pack gives to the new user.
func (d *Disk) followUser(next User) error {
	if d.HasUser && d.User.UID != next.UID && next.UID != 0 {
		if err := d.handOver("/", next, d.User.UID != 0); err != nil {
			return err // the next start tries again
		}
	}
	d.User, d.HasUser = next, true
	return nil
}

func (d *Disk) handOver(folder string, next User, isAppsFolder bool) error {
	return d.upper.eachIn(folder, func(name string) error {
		own, err := d.upper.find(name)
		if own == nil || own.isWhiteout() || isWithin(name, d.Mounted) {
			return err
		}
		theirs, err := d.pack.findDirectly(name)
		if err != nil {
			return err
		}
		isApps := isAppsFolder || slices.Contains(d.Places.folders(), name) || theirs != nil && theirs.stat().Uid == next.UID
		if isApps && own.stat().Uid == d.User.UID && !d.standsFor(own, theirs) {
			group := own.stat().Gid
			if group == d.User.GID {
				group = next.GID
			}
			if err := os.Lchown(string(d.root)+name, int(next.UID), int(group)); err != nil {
				return err
			}
		}
		if !own.IsDir() || !isApps && theirs == nil {
			return nil
		}
		return d.handOver(name, next, isApps)
	})
}

// standsFor reports whether an entry is the pack's in all but its place, and so keeps the owner that the pack has chosen.
func (d *Disk) standsFor(own, theirs *entry) bool {
	if theirs == nil || theirs.stat().Uid != own.stat().Uid {
		return false
	}
	return own.IsDir() || own.isCopyOf(theirs.original()) || d.StartUp[own.name].IsGiven
}
