package sbom

import (
	"iter"
	"strings"
)

// An osPackage is an installed package of a distribution.
type osPackage struct {
	name, version, arch string
	source              string // the package that it was built from, if that has another name or version
}

// maxPackages limits a bill. Debian has about 60,000 packages in all.
const maxPackages = 100_000

// maxValue is the length to which a value is cut. CycloneDX allows 1,024 characters in a version.
const maxValue = 256

// eachParagraph yields the "key:value" lines between empty lines. It skips indented lines, which
// continue a value.
func eachParagraph(text string) iter.Seq[map[string]string] {
	return func(yield func(map[string]string) bool) {
		fields := map[string]string{}
		for line := range strings.Lines(text + "\n\n") {
			if line == "\n" && len(fields) > 0 {
				if !yield(fields) {
					return
				}
				fields = map[string]string{}
			} else if key, value, ok := strings.Cut(line, ":"); ok && line[0] != ' ' && line[0] != '\t' {
				fields[key] = cleanValue(value)
			}
		}
	}
}

func cleanValue(value string) string {
	value = strings.TrimSpace(value)
	return strings.ToValidUTF8(value[:min(len(value), maxValue)], "?")
}

// parseDpkgStatus returns the packages whose files are present, even if they are not configured.
func parseDpkgStatus(text string) (out []osPackage) {
	for f := range eachParagraph(text) {
		if f["Package"] == "" || strings.HasSuffix(f["Status"], " not-installed") || strings.HasSuffix(f["Status"], " config-files") {
			continue
		}
		source := strings.TrimSuffix(strings.Replace(f["Source"], " (", "@", 1), ")") // "glibc (2.36-9)"
		out = append(out, osPackage{f["Package"], f["Version"], f["Architecture"], source})
	}
	return out
}

func parseApkDatabase(text string) (out []osPackage) {
	for f := range eachParagraph(text) {
		if f["o"] == f["P"] {
			delete(f, "o")
		}
		if f["P"] != "" {
			out = append(out, osPackage{f["P"], f["V"], f["A"], f["o"]})
		}
	}
	return out
}

// parseOSRelease reads os-release(5).
func parseOSRelease(text string) (id, version string) {
	for line := range strings.Lines(text) {
		switch key, value, _ := strings.Cut(line, "="); key {
		case "ID":
			id = strings.Trim(cleanValue(value), `"'`)
		case "VERSION_ID":
			version = strings.Trim(cleanValue(value), `"'`)
		}
	}
	return id, version
}
