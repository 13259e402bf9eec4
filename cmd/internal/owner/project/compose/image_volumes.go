package compose

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// mountChange is what a release and its image change about the paths at which a service keeps data.
type mountChange struct {
	*Release
	earlierImage string
	before       map[string]string // by path: the name of the data there; "" if it has none
	declared     []string          // the new image's volumes
}

// CompareMounts refuses a release whose service would miss its data, although the file has not given that data up. img
// is the image of NewRelease, and present is Deployed.Packs. listBaseVolumes is packer.Packer.ListBaseVolumes; it is
// called only if the answer matters.
func (r *Release) CompareMounts(img *image.Image, present map[string]*rootnode.Root, listBaseVolumes func(image string) ([]string, error)) {
	s := r.service
	own := present[cmp.Or(s.RunsIn, s.Instance)]
	if own == nil {
		return
	}
	old := own.Run
	if member := old.FindService(s.Name); member != nil {
		old = member.Run
	} else if len(old.Services) > 0 || s.vm != nil && s.vm.own != s.Name {
		return
	}
	c := mountChange{Release: r, earlierImage: old.Image, before: s.nameMountedData(old, listHomes(own.Run)), declared: listImageVolumes(img)}
	c.refuseMovedMounts()
	c.refuseMovedVolumes(listBaseVolumes)
}

// listImageVolumes returns the paths of the volumes that NewRelease takes from an image.
func listImageVolumes(img *image.Image) (paths []string) {
	for _, at := range sortedKeys(img.Config.Volumes) {
		v := run.Volume{Path: path.Join("/", at), Bytes: run.MinVolumeBytes}
		if (run.Settings{Volumes: []run.Volume{v}}).Check() == nil {
			paths = append(paths, v.Path)
		}
	}
	return lists.Unique(paths)
}

// nameMountedData returns a mountChange.before. It leaves out the anonymous volumes of other services.
func (s *Service) nameMountedData(cfg rootnode.RunConfig, homes []*home) map[string]string {
	names := map[string]string{}
	for _, h := range homes {
		for _, target := range h.listTargets(cfg) {
			if !h.isAnonymous() {
				names[target] = h.name
			} else if h.name == "" || strings.HasPrefix(h.name, anonymousName(s.Name, "")) {
				names[target] = ""
			}
		}
	}
	return names
}

// isNewVolume reports whether the image declares a volume at a path that had no data.
func (c mountChange) isNewVolume(target string) bool {
	_, had := c.before[target]
	return !had && slices.Contains(c.declared, target)
}

// refuseMovedMounts refuses data that the file mounts at another path, unless the image has moved its volume there.
func (c mountChange) refuseMovedMounts() {
	for _, h := range c.service.homes {
		if h.movedFrom != "" && (!c.isNewVolume(h.movedTo) || slices.Contains(c.declared, h.movedFrom)) {
			c.reportMount(Refusal, h.movedTo,
				"the data of %s is at %s in %s, and the service may not find it at %s; mount it there again, or at both paths for one form up",
				h.name, h.movedFrom, c.service.Instance, h.movedTo)
		}
	}
}

// refuseMovedVolumes refuses an image that no longer has a volume at a path with data. The owner consents by naming the
// image's new volumes in the file.
func (c mountChange) refuseMovedVolumes(listBaseVolumes func(string) ([]string, error)) {
	listed := c.service.listTargets()
	added := lists.Filter(c.declared, c.isNewVolume)
	unnamed := lists.Filter(added, func(target string) bool { return !slices.Contains(listed, target) })
	if len(added) > 0 && len(unnamed) == 0 {
		return
	}
	for _, target := range sortedKeys(c.before) {
		name, isListed := c.before[target], slices.Contains(listed, target)
		if slices.Contains(c.declared, target) || isListed && len(added) == 0 || !isListed && name != "" {
			continue
		}
		outer, isInside := lists.Find(unnamed, func(outer string) bool { return isWithin(target, outer) })
		switch {
		case isListed && isInside: // the owner's Dockerfile then contradicts the compose file, if it is the cause
			c.refuseNewVolume(target, []string{outer})
		case !c.wasImageVolume(target, isListed, listBaseVolumes):
		case isListed:
			c.refuseNewVolume(target, unnamed)
		default:
			c.refuseLostVolume(target, unnamed)
		}
	}
}

// wasImageVolume reports whether another image than the present one has declared a volume. If that image cannot be read,
// only a path that would lose its mount counts.
func (c mountChange) wasImageVolume(target string, isListed bool, listBaseVolumes func(string) ([]string, error)) bool {
	if c.earlierImage == c.Run.Image {
		return false
	}
	paths, err := listBaseVolumes(c.earlierImage)
	if err != nil {
		c.Findings = append(c.Findings, c.service.Finding(Note, "image", fmt.Sprintf("the earlier image cannot be read, so its volumes are unknown: %v", err)))
		return !isListed
	}
	return slices.Contains(paths, target)
}

func (c mountChange) refuseNewVolume(target string, added []string) {
	follow := ""
	if name := c.before[target]; name != "" {
		follow = fmt.Sprintf("; if the new image reads that data at %[1]s, write %s:%[1]s instead", added[0], name)
	}
	c.reportMount(Refusal, target, "the image has moved its volume from %s to %s, so the service may start without its data; "+
		"to keep the data at %[1]s, where the image can find it or refuse to start, add %[2]s to volumes%s", target, strings.Join(added, " and "), follow)
}

func (c mountChange) refuseLostVolume(target string, added []string) {
	without := "; remove it in a later form up to do without that data"
	if len(added) > 0 {
		without = "; to start without that data, add only " + strings.Join(added, " and ")
	}
	c.reportMount(Refusal, target, "the image no longer has a volume at %s, so the service would start without its data; to keep it mounted, add %s to volumes%s",
		target, strings.Join(append([]string{target}, added...), " and "), without)
}
