package build

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"syscall"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/run"
)

// enterAccount looks up a step's USER in the image, and sets up its variables, output and new
// folders. It returns the credentials for the step's processes; nil means root.
func enterAccount(r *runRequest, homes homes) (*syscall.Credential, error) {
	if r.User == "" {
		return nil, nil
	}
	passwd, group, err := readAccountFiles("/")
	if err != nil {
		return nil, fmt.Errorf("USER %s: %w", r.User, err)
	}
	a, err := run.FindAccount(r.User, string(passwd), string(group))
	if err != nil {
		return nil, inputErrorf("USER %s: the image has no such user or group; create it in an earlier step, or use a numeric ID", r.User)
	}
	env := a.Environ()
	if r.Docker { // Docker sets neither USER nor LOGNAME, and scripts rely on ${USER:-app}
		env = []string{"HOME=" + a.Home}
	}
	r.Env = mergeEnv(r.Env, env, r.OwnEnv)
	if _, ours := homes[a.Home]; ours { // the step cannot wait for the guest to create it
		if err := mkdirAllOwned(a.Home, homes); err != nil {
			return nil, err
		}
	}
	if len(r.Mkdirs) > 0 {
		homes["/"] = account{a.UID, a.GID}
	}
	for _, f := range []*os.File{os.Stdout, os.Stderr} { // programs reopen /dev/stdout
		if err := f.Chown(a.UID, a.GID); err != nil {
			return nil, inputErrorf("USER %s: this build cannot run programs as the user %d: %v; a build as root can", r.User, a.UID, err)
		}
	}
	who := &syscall.Credential{Uid: uint32(a.UID), Gid: uint32(a.GID)}
	who.Groups = lists.Map(a.Groups, func(g int) uint32 { return uint32(g) })
	known, err := readAccounts(bytes.NewReader(passwd), bytes.NewReader(group))
	for _, name := range r.Groups {
		if g, ok := known.Groups[name]; ok && !slices.Contains(who.Groups, uint32(g)) {
			who.Groups = append(who.Groups, uint32(g))
		}
	}
	return who, err
}
