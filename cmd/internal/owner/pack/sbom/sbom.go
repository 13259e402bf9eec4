// Package sbom lists the packages of a pack in CycloneDX.
//
// It reads the databases of dpkg and apk from the layers themselves, as the guest would see them,
// and ignores the list that a base declares, except for the kernel and a confidential runtime.
// One pack always gives the same bytes. The layers may
// be hostile. Not guaranteed: that a database tells the truth about the files, or that it lists
// what COPY, pip or npm have added.
package sbom

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"iter"
	"maps"
	"net/url"
	"slices"
	"strings"

	cdx "github.com/CycloneDX/cyclonedx-go"
	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// Describe returns the bill of a pack that is complete in s, or of one of its services unless that is "".
func Describe(ctx context.Context, s *store.Store, id cid.Cid, service string) (*cdx.BOM, error) {
	pack, err := s.Pack(ctx, id)
	if err != nil {
		return nil, err
	}
	base, err := s.Base(ctx, pack.Base)
	if err != nil {
		return nil, err
	}
	services := strings.Join(lists.Map(pack.Run.Services, func(s rootnode.Service) string { return s.Name }), ", ")
	if one := pack.Run.FindService(service); one != nil {
		pack = new(*pack)
		pack.Run.Services, pack.Run.Image = []rootnode.Service{*one}, one.Run.Image
	} else if service != "" {
		return nil, usererr.Errorf(api.ExitNotFound, "%s has no service %q", pack.Name, service).Hint("services that share its VM: %s", cmp.Or(services, "none"))
	} else if services != "" {
		progress.Note(ctx, "sbom", "this bill mixes the services %s, but a scanner judges only one system\n"+
			"hint: for each of them: {form pack sbom %s --service NAME}", services, id)
	}
	found := map[string]cdx.Component{} // by reference; services may share packages
	for _, layers := range listRoots(pack, base) {
		files, err := readFiles(ctx, s, layers)
		if err != nil {
			return nil, fmt.Errorf("pack %s: %w", id, err)
		}
		for c := range eachComponent(files) {
			if found[c.BOMRef] = c; len(found) > maxPackages {
				return nil, fmt.Errorf("pack %s lists more than %d packages", id, maxPackages)
			}
		}
	}
	// Scanners expect one operating system, so the kernel has another type.
	components := []cdx.Component{{
		BOMRef: "kernel", Type: cdx.ComponentTypePlatform, Name: "linux", Version: base.KernelVersion, Hashes: hashesOf(base.Kernel.SHA256),
	}}
	components = append(components, listRuntime(base)...)
	// Scanners judge all packages by one system's advisories, and an image's system is not that of the kernel.
	if words := strings.Fields(base.KernelPackage()); len(words) == 3 && base.Runtime == nil && pack.Run.Image == "" {
		c := osPackage{words[0], words[1], words[2], "linux"}.component("deb", "debian", "")
		found[c.BOMRef] = c
	}
	for _, ref := range slices.Sorted(maps.Keys(found)) {
		components = append(components, found[ref])
	}
	properties := []cdx.Property{{Name: "formation:base", Value: pack.Base.String()}}
	if pack.Run.Image != "" {
		properties = append(properties, cdx.Property{Name: "formation:image", Value: pack.Run.Image})
	}
	bom := cdx.NewBOM()
	bom.Components = &components
	bom.Metadata = &cdx.Metadata{Component: &cdx.Component{
		BOMRef: id.String(), Type: cdx.ComponentTypeApplication, Name: pack.Name, Version: id.String(), Description: pack.Description, Properties: &properties,
	}}
	return bom, nil
}

// Write writes a bill as JSON, in version 1.6 of CycloneDX, which more scanners read than the latest.
func Write(w io.Writer, bom *cdx.BOM) error {
	return cdx.NewBOMEncoder(w, cdx.BOMFileFormatJSON).SetPretty(true).SetEscapeHTML(false).EncodeVersion(bom, cdx.SpecVersion1_6)
}

// listRoots returns the layers, topmost first, of each root file system of a pack.
func listRoots(pack *rootnode.Root, base *rootnode.Base) (roots [][]rootnode.Entry) {
	for _, service := range pack.Run.Services {
		var layers []rootnode.Entry
		for _, i := range service.Layers { // the store has checked the indexes
			layers = append(layers, pack.Layers[i])
		}
		roots = append(roots, layers)
	}
	switch {
	case len(roots) > 0:
		return roots
	case pack.Run.Image != "":
		return [][]rootnode.Entry{pack.Layers}
	}
	return [][]rootnode.Entry{append(slices.Clone(pack.Layers), base.Rootfs)}
}

func hashesOf(sum rootnode.Digest) *[]cdx.Hash {
	return &[]cdx.Hash{{Algorithm: cdx.HashAlgoSHA256, Value: hex.EncodeToString(sum)}}
}

// listRuntime returns what a confidential base has besides its kernel and its root file system. No
// database of packages covers those parts, so their versions are the ones that the base declares.
func listRuntime(base *rootnode.Base) []cdx.Component {
	if base.Runtime == nil {
		return nil
	}
	out := []cdx.Component{
		{BOMRef: "firmware", Type: cdx.ComponentTypeFirmware, Name: "ovmf", Hashes: hashesOf(base.Firmware.SHA256)},
		{BOMRef: "initramfs", Type: cdx.ComponentTypeFile, Name: "initramfs", Hashes: hashesOf(base.Initrd.SHA256)},
		{BOMRef: "agent", Type: cdx.ComponentTypeApplication, Name: "form-guest-confidential", Hashes: hashesOf(base.Runtime.Agent)},
	}
	for _, prefix := range []string{"ovmf-amdsev ", "linux-image-", "btrfs-progs "} {
		for _, line := range base.Packages {
			if words := strings.Fields(line); strings.HasPrefix(line, prefix) && len(words) == 3 {
				c := osPackage{name: words[0], version: words[1], arch: words[2]}.component("deb", "debian", "")
				c.BOMRef = "runtime:" + c.BOMRef // the pack may install the same package
				out = append(out, c)
				break
			}
		}
	}
	return out
}

// eachComponent yields the distribution and the packages of one root file system.
func eachComponent(files map[string]string) iter.Seq[cdx.Component] {
	id, version := parseOSRelease(cmp.Or(files[etcRelease], files[usrRelease]))
	distro := strings.Trim(id+"-"+version, "-")
	return func(yield func(cdx.Component) bool) {
		if id != "" && !yield(cdx.Component{BOMRef: "os:" + distro, Type: cdx.ComponentTypeOS, Name: id, Version: version}) {
			return
		}
		for _, p := range parseDpkgStatus(files[dpkgStatus]) {
			if !yield(p.component("deb", cmp.Or(id, "debian"), distro)) {
				return
			}
		}
		for _, p := range parseApkDatabase(cmp.Or(files[apkDatabase], files[usrApkDatabase])) {
			if !yield(p.component("apk", cmp.Or(id, "alpine"), distro)) {
				return
			}
		}
	}
}

var purlSpelling = strings.NewReplacer("+", "%20", "%3A", ":")

// component names the package by a package URL. Scanners find advisories by its source package.
func (p osPackage) component(kind, vendor, distro string) cdx.Component {
	part := func(s string) string { return purlSpelling.Replace(url.QueryEscape(s)) }
	var qualifiers []string
	for _, q := range [][2]string{{"arch", p.arch}, {"distro", distro}, {"upstream", p.source}} {
		if q[1] != "" {
			qualifiers = append(qualifiers, q[0]+"="+part(q[1]))
		}
	}
	purl := strings.TrimSuffix(fmt.Sprintf("pkg:%s/%s/%s@%s?%s", kind, part(vendor), part(p.name), part(p.version), strings.Join(qualifiers, "&")), "?")
	c := cdx.Component{BOMRef: purl, Type: cdx.ComponentTypeLibrary, Name: p.name, Version: p.version, PackageURL: purl}
	if name, version, _ := strings.Cut(p.source, "@"); name != "" { // Trivy ignores upstream
		c.Properties = &[]cdx.Property{{Name: "aquasecurity:trivy:SrcName", Value: name}, {Name: "aquasecurity:trivy:SrcVersion", Value: cmp.Or(version, p.version)}}
	}
	return c
}
