package logged

// Marks tells from which copy on QEMU's bitmaps have tracked the changes of the disks. It is not safe for concurrent use.
type Marks struct {
	// Since has, for each disk with a bitmap, the mark of the copy at which the bitmap starts; empty: unknown.
	Since   map[string]string
	Repairs Repairs // at the start of the last copy; the bitmaps miss later ones
}

// ForgetAfterRepairs makes the next copies whole. They would otherwise keep a damaged block for ever.
func (m *Marks) ForgetAfterRepairs(now Repairs) {
	if now != m.Repairs {
		for disk := range m.Since { // any order: independent
			m.Since[disk] = ""
		}
	}
	m.Repairs = now
}

// Set notes that the bitmap of a disk starts at the copy with this mark.
func (m *Marks) Set(disk, mark string) {
	if m.Since == nil {
		m.Since = map[string]string{}
	}
	m.Since[disk] = mark
}

// Tracks reports whether the bitmap of a disk has all changes since the copy with this mark.
func (m *Marks) Tracks(disk, mark string, now Repairs) bool {
	return mark != "" && m.Since[disk] == mark && now == m.Repairs
}
