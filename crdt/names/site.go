package names

import (
	"strings"

	"github.com/formthefog/formation/crdt/stmt"
)

// IsSiteOf reports whether an ingress could give a host name, in lower case, to an owner's app. Such a name is
// APP.DOMAIN or APP.OWNER.DOMAIN.
func IsSiteOf(host, app string, owner stmt.Key) bool {
	first, domain, _ := strings.Cut(host, ".")
	second, _, _ := strings.Cut(domain, ".")
	named, namesOwner := ParseLabel(second)
	return first == app && domain != "" && len(host) <= 253 && (!namesOwner || named == owner)
}
