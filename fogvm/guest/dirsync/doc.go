// Package dirsync makes SQLite's commits survive a power cut.
//
// By default, SQLite commits by deleting the file DATABASE-journal, and does not sync that deletion. If the journal is
// back after a power cut, SQLite undoes the commit. ext4 syncs each deletion in a folder that has the flag of
// "chattr +D". That flag slows down every other change of the folder's entries too, so a Watcher sets it only on the
// folders in which a journal appears, and removes it from each new folder, which would inherit it.
//
// The Watcher does not hold programs up. So the first commit in a folder can return before the folder has its flag,
// and is then synced a moment later. btrfs ignores the flag, so there this holds for every commit.
package dirsync
