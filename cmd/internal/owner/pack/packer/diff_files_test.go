package packer

import (
	"archive/tar"
	"fmt"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/build/squashfs"
)

// mergeLayers reads layers from the bottom up. A word is a folder/, an opaque folder/!, a -whiteout or a file=content.
func mergeLayers(layers ...string) mergedLayers {
	m := mergedLayers{}
	for _, words := range layers {
		var layer []layerFile
		for word := range strings.FieldsSeq(words) {
			name, content, _ := strings.Cut(word, "=")
			f := layerFile{Header: &tar.Header{Name: strings.Trim(name, "-/!"), Typeflag: tar.TypeDir}}
			switch {
			case content != "":
				f.Typeflag, f.sum[0] = tar.TypeReg, content[0]
			case word[0] == '-':
				f.Typeflag = tar.TypeChar
			case strings.HasSuffix(word, "!"):
				f.PAXRecords = map[string]string{squashfs.XattrPrefix + "trusted.overlay.opaque": "y"}
			}
			layer = append(layer, f)
		}
		m.cover(layer)
	}
	return m
}

func TestFileChangesAreThoseThatAGuestSees(t *testing.T) {
	const app = "app/ app/a=1 app/b=1"
	for _, c := range []struct{ from, to, want string }{
		{app, app + "|app/ app/a=1", "[]"},
		{app, app + "|app/ app/a=2 etc/ etc/c=1", "[{/app/a content} {/etc/c added}]"},
		{app, app + "|app/ -app/a -from-base", "[{/app/a removed} {/from-base removed}]"},
		{app, app + "|-app", "[{/app removed} {/app/a removed} {/app/b removed}]"},
		{app, app + "|app/! app/a=1", "[{/app attributes} {/app/b removed}]"},
		{app + "|app/ -app/a", app, "[{/app/a added}]"},
	} {
		got := mergeLayers(strings.Split(c.from, "|")...).changesTo(mergeLayers(strings.Split(c.to, "|")...))
		if fmt.Sprint(got.List) != c.want {
			t.Errorf("from %q to %q: %v, want %s", c.from, c.to, got.List, c.want)
		}
	}
}
