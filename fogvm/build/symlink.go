package build

import (
	"archive/tar"
	"strings"
	"unicode"
)

// protectLinkTarget keeps the target of a symlink out of a PAX record, from which mksquashfs
// 4.5.1 strips a leading "/" or "../". Short ASCII targets need no record, and keep their
// header so that the digests of layers stay the same.
func protectLinkTarget(h *tar.Header) {
	const fieldSize = 100
	if len(h.Linkname) > fieldSize || strings.ContainsFunc(h.Linkname, func(r rune) bool { return r > unicode.MaxASCII }) {
		h.Format, h.PAXRecords = tar.FormatGNU, nil
	}
}
