package compose

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// Each service of a shared VM has its files in a folder of the VM's disk. A renamed service swaps folders with its former
// name. No file moves, so an undone release finds its folders as before.

// leftServicesLabel is the key of a pack label that lists the last services which have left a shared VM without a
// successor. Such a service gets its own files back when it returns.
const leftServicesLabel = "formation.left-services"

// chooseFolders returns the labels that give the services of the next release their folders.
func (vm *SharedVM) chooseFolders(next rootnode.RunConfig) (labels []rootnode.EnvVar) {
	folders, left := guestwire.ParseServiceFolders(labelOf(vm.previous, guestwire.ServiceFoldersLabel)), strings.Fields(labelOf(vm.previous, leftServicesLabel))
	var succeeded []string
	successors := vm.findSuccessors(next, left)
	for _, was := range sortedKeys(successors) {
		for n, name := range successors[was].ListCopies() {
			former := was
			if n > 0 {
				former += "-" + strconv.Itoa(n+1)
			}
			if next.FindService(former) == nil && vm.previous.FindService(name) == nil {
				folders[name], folders[former] = cmp.Or(folders[former], former), cmp.Or(folders[name], name)
				succeeded = append(succeeded, former)
			}
		}
	}
	for _, s := range vm.previous.Services {
		left = append(left, s.Name)
	}
	left = lists.Filter(left, func(name string) bool { return next.FindService(name) == nil && !slices.Contains(succeeded, name) })
	for _, l := range []rootnode.EnvVar{
		{Key: guestwire.ServiceFoldersLabel, Value: guestwire.FormatServiceFolders(folders)},
		{Key: leftServicesLabel, Value: strings.Join(left[max(0, len(left)-run.MaxServices):], " ")},
	} {
		if l.Value != "" {
			labels = append(labels, l)
		}
	}
	return labels
}

// findSuccessors returns the new member for each service that has left the file: the only one with its command and
// ports, or else the one with its mounts. A member that is named in returning succeeds nobody.
func (vm *SharedVM) findSuccessors(next rootnode.RunConfig, returning []string) map[string]*Service {
	newcomers := lists.Filter(vm.Members, func(m *Service) bool {
		return vm.previous.FindService(m.Name) == nil && next.FindService(m.Name) != nil && !slices.Contains(returning, m.Name)
	})
	successors := map[string]*Service{}
	pair := func(isSame func(was string, m *Service) bool) {
		for _, was := range vm.vanished {
			found := lists.Filter(newcomers, func(m *Service) bool { return isSame(was, m) })
			hasRival := func(other string) bool { return other != was && successors[other] == nil && isSame(other, found[0]) }
			if successors[was] == nil && len(found) == 1 && !slices.ContainsFunc(vm.vanished, hasRival) {
				successors[was], newcomers = found[0], lists.Filter(newcomers, func(m *Service) bool { return m != found[0] })
			}
		}
	}
	pair(func(was string, m *Service) bool {
		old, now := vm.previous.FindService(was).Run, next.FindService(m.Name).Run
		return slices.Equal(old.Entrypoint, now.Entrypoint) && slices.EqualFunc(old.Expose, now.Expose, func(a, b rootnode.Port) bool { return a.Port == b.Port })
	})
	pair(func(was string, m *Service) bool { return vm.heirsOfMounts[was] == m.Name })
	return successors
}

// isCopyIn reports whether a name is that of a further replica of one of a pack's services.
func isCopyIn(cfg rootnode.RunConfig, name string) bool {
	at := strings.LastIndex(name, "-")
	_, err := strconv.ParseUint(name[at+1:], 10, 8)
	return at > 0 && err == nil && cfg.FindService(name[:at]) != nil
}

func labelOf(cfg rootnode.RunConfig, key string) string {
	l, _ := lists.Find(cfg.Labels, func(l rootnode.EnvVar) bool { return l.Key == key })
	return l.Value
}
