package verify

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/chain"
)

// addRebuild adds one link with the verdict of the rebuild, and one for each difference.
func (p foundPack) addRebuild(ctx context.Context, r *chain.Report, request packer.RebuildRequest) error {
	done, err := packer.Rebuild(ctx, p.store, p.id, request)
	if err != nil {
		return err
	}
	add := func(v chain.Verdict, format string, args ...any) { r.Add(chain.KindSource, v, format, args...) }
	flags := ""
	r.Flags = done.Flags
	if done.Flags != "" {
		flags = ", with the pack's flags " + done.Flags + ","
	}
	isEqual := done.Verdict == packer.RebuildSameCID || done.Verdict == packer.RebuildSameFiles
	switch {
	case isEqual && done.IgnoresSource:
		add(chain.Unchecked, "the pack%s equals the registry's image that it names; nothing in %s was built", flags, request.Source)
	case done.Verdict == packer.RebuildSameCID:
		add(chain.OK, "a rebuild%s gives the same CID", flags)
	case isEqual:
		add(chain.OK, "a rebuild%s gives the same files and settings, in another pack: %s", flags, done.Rebuilt)
	case done.Verdict == packer.RebuildDifferent:
		add(chain.Failed, "a rebuild%s gives another pack, %s", flags, done.Rebuilt)
	default:
		add(chain.Failed, "%s", strings.Join(nonEmpty(done.Failure.Text, done.Failure.Output, done.Failure.Hint), "; "))
		return nil
	}
	if done.Verdict == packer.RebuildDifferent {
		for _, s := range done.Settings {
			add(chain.Failed, "%s is %s in the pack, and %s in the source", s.Name, orUnset(s.Pack), orUnset(s.Rebuilt))
		}
		for _, layer := range done.Layers {
			for _, f := range layer.Files {
				add(chain.Failed, "%s: %q: %s", layer.Step, f.Path, describeChange(f.Change))
			}
			if layer.More > 0 {
				add(chain.Failed, "%s: and %d more", layer.Step, layer.More)
			}
		}
	}
	for _, text := range done.Unchecked {
		r.Add(chain.KindInputs, chain.Unchecked, "%s", text)
	}
	return nil
}

func describeChange(change string) string {
	switch change {
	case "only-in-pack":
		return "only the pack has it"
	case "only-in-rebuild":
		return "only the rebuild has it"
	}
	return "differs in its " + change
}

func orUnset(value string) string { return cmp.Or(value, "not set") }

func nonEmpty(texts ...string) []string {
	return slices.DeleteFunc(texts, func(s string) bool { return s == "" })
}
