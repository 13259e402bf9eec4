package build

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/docker/go-units"
	"github.com/formthefog/formation/store/formfile"
)

// A COPY is large from either of these limits on.
const (
	largeBytes = 32 << 20
	largeFiles = 5000
)

func (c *buildContext) warnIfLarge(cp *formfile.Copy, set *copySet) {
	var total int64
	size, files := map[string]int64{}, map[string]int{}
	n := 0
	for _, e := range set.entries {
		if e.Type != 0 {
			continue
		}
		total += e.Size
		n++
		for d := path.Dir(e.From); d != "."; d = path.Dir(d) {
			size[d] += e.Size
			files[d]++
		}
	}
	if total < largeBytes && n < largeFiles {
		return
	}
	share := func(d string) float64 {
		return max(float64(size[d])/float64(max(total, largeBytes)), float64(files[d])/float64(max(n, largeFiles)))
	}
	// If one subfolder has nearly all of a folder's bytes and files, name the subfolder instead.
	hasDominantChild := map[string]bool{}
	for d := range size { // any order: the checks are independent
		up := path.Dir(d)
		if size[up]-size[d] < max(total, largeBytes)/10 && files[up]-files[d] < max(n, largeFiles)/10 {
			hasDominantChild[up] = true
		}
	}
	var big []string
	for d := range size { // any order: sorted below
		if share(d) >= 0.2 && !hasDominantChild[d] && !slices.Contains(cp.Sources, d) {
			big = append(big, d)
		}
	}
	slices.SortFunc(big, func(a, b string) int { return cmp.Or(cmp.Compare(share(b), share(a)), strings.Compare(a, b)) })
	var names []string
	for _, d := range big {
		if !slices.ContainsFunc(names, func(have string) bool { return isInside(d, have) || isInside(have, d) }) && len(names) < 3 {
			names = append(names, d)
		}
	}
	text := fmt.Sprintf("COPY %s adds %s in %d files", strings.Join(cp.Sources, " "), units.BytesSize(float64(total)), n)
	for i, d := range names {
		names[i] = fmt.Sprintf("%s (%s, %d files)", d, units.BytesSize(float64(size[d])), files[d])
	}
	if len(names) > 0 {
		text += ", most of it in " + strings.Join(names, ", ")
	}
	c.addWarning("%s; list in %s what the app does not need", text, c.ignoreName)
}

// isInside reports whether the clean absolute path p is dir or below it.
func isInside(p, dir string) bool {
	return p == dir || dir == "/" || strings.HasPrefix(p, dir+"/")
}
