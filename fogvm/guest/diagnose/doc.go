// Package diagnose explains to an owner why a program in a guest fails: its file, its permissions, or a lack
// of memory or disk. It only reads. An explanation is the likely cause, and is empty if none is known.
package diagnose
