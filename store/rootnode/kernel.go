package rootnode

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/internal/lists"
)

var (
	kernelVersion = regexp.MustCompile(`^[0-9][0-9a-z.+~-]{0,23}$`)
	number        = regexp.MustCompile(`[0-9]{1,9}`)
)

func isKernelPackage(line string) bool { return strings.HasPrefix(line, "linux-image-") }

// KernelPackage returns the line of Packages that describes the kernel, or "".
func (b *Base) KernelPackage() string {
	line, _ := lists.Find(b.Packages, isKernelPackage)
	return line
}

// KernelPackageVersion returns a version such as 6.12.57-1, or "" if it is unknown. Unlike KernelVersion, it changes
// with every update.
func (b *Base) KernelPackageVersion() string {
	if words := strings.Fields(b.KernelPackage()); len(words) == 3 && kernelVersion.MatchString(words[1]) {
		return words[1]
	}
	return ""
}

// IsNewerKernel compares two results of KernelPackageVersion. It is false if one is unknown.
func IsNewerKernel(version, than string) bool {
	numbers := func(version string) []int {
		return lists.Map(number.FindAllString(version, -1), func(digits string) int {
			n, _ := strconv.Atoi(digits) // nine digits fit
			return n
		})
	}
	return than != "" && slices.Compare(numbers(version), numbers(than)) > 0
}

// HasNewerKernel reports whether b's kernel can replace that of another base, and is newer.
func (b *Base) HasNewerKernel(than *Base) bool {
	return b.PackArch() == than.PackArch() && (b.Runtime == nil) == (than.Runtime == nil) && IsNewerKernel(b.KernelPackageVersion(), than.KernelPackageVersion())
}

// Contents are the fields of a Base that name its kernel.
type Contents struct {
	KernelVersion string   `cbor:"release,omitempty"`
	Packages      []string `cbor:"packages,omitempty"`
}

// WithKernelOf returns a base with b's root file system, and the kernel and modules of another. Neither may be
// confidential.
func (b Base) WithKernelOf(o *Base) Base {
	const from = "; kernel from: "
	own, _, _ := strings.Cut(b.Provenance, from)
	b.AsBuilt = cmp.Or(b.AsBuilt, &Contents{b.KernelVersion, b.Packages})
	b.Kernel, b.Initrd, b.Modules, b.KernelVersion, b.Provenance = o.Kernel, o.Initrd, o.Modules, o.KernelVersion, own+from+o.Provenance
	b.Packages = append(slices.DeleteFunc(slices.Clone(b.Packages), isKernelPackage), o.KernelPackage())
	return b
}
