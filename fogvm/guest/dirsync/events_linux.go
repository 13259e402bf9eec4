package dirsync

import (
	"bytes"
	"encoding/binary"
	"errors"

	"golang.org/x/sys/unix"
)

// handle names a file or folder wherever it moves: its type in four bytes, and the file system's own bytes.
type handle string

// event is a change of one entry of a folder. Its slices point into the buffer that was read.
type event struct {
	mask          uint64
	folder, entry []byte // handles
	name          []byte
}

var errBadEvent = errors.New("the kernel has sent a malformed event")

// parseEvents appends the events in data to list. See fanotify(7) for the format.
func parseEvents(list []event, data []byte) ([]event, error) {
	const (
		headerBytes = unix.FAN_EVENT_METADATA_LEN
		sizeAt      = 12 // in a record, after its header and the ID of the file system
		handleAt    = sizeAt + 4
		typeBytes   = 4
	)
	order := binary.NativeEndian
	for len(data) > 0 {
		if len(data) < headerBytes {
			return list, errBadEvent
		}
		length := int(order.Uint32(data))
		if length < headerBytes || length > len(data) {
			return list, errBadEvent
		}
		e := event{mask: order.Uint64(data[8:])}
		for records := data[headerBytes:length]; len(records) > 0; {
			if len(records) < handleAt+typeBytes {
				return list, errBadEvent
			}
			end, nameAt := int(order.Uint16(records[2:])), handleAt+typeBytes+int(order.Uint32(records[sizeAt:]))
			if nameAt < handleAt+typeBytes || nameAt > end || end > len(records) {
				return list, errBadEvent
			}
			switch records[0] {
			case unix.FAN_EVENT_INFO_TYPE_DFID_NAME:
				e.folder = records[handleAt:nameAt]
				e.name, _, _ = bytes.Cut(records[nameAt:end], []byte{0})
			case unix.FAN_EVENT_INFO_TYPE_FID:
				e.entry = records[handleAt:nameAt]
			}
			records = records[end:]
		}
		list, data = append(list, e), data[length:]
	}
	return list, nil
}

// openFolder opens a folder of the file system that the descriptor disk belongs to.
func openFolder(disk int, h handle) (int, error) {
	raw := []byte(h)
	if len(raw) < 4 {
		return -1, errBadEvent
	}
	return unix.OpenByHandleAt(disk, unix.NewFileHandle(int32(binary.NativeEndian.Uint32(raw)), raw[4:]), unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC)
}
