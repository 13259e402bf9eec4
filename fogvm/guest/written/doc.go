// Package written sorts the files that programs have written to a guest's disk, and fits them to each new pack.
//
// The disk has the upper folder of an overlay, whose files hide those of the pack. Each file is one of:
//
//   - noise: a log, a cache, or a file that the owner has called ephemeral;
//   - a copy of the pack's file, which a change of its owner or mode has brought there;
//   - a start-up file: written before the app was ready, and not since;
//   - data: anything else.
//
// Guarantees:
//
//   - The content of data is never removed or changed. A file counts as data whenever its class is unknown, for example
//     after a power cut. A database and its journal stay or go together.
//   - If a new pack changes a file that the previous one had, a file of any other class makes way for the pack's.
//   - Data that a release would leave behind in another folder is a conflict. Data follows the app to another user.
//   - If Begin has refused a pack, the previous pack gets back all but logs and caches.
//   - A disk from which a commit was read shows the same files with that commit's layer and without it.
//
// Not guaranteed:
//
//   - That a program renews what it has derived from the previous pack. Programs that compare times do, because start-up
//     files become older than the pack's files, and a changed file in the app's folder gets the time of its release.
//   - That noise has no data. Only its path makes a file noise, so a database in /var/cache is noise.
//   - That each write is seen. If a program restores the size and time of a pack's file after a write, that file seems
//     unchanged until the next Disk.Record. Record misses such a write during a start-up, and may miss it if more than
//     maxCompared copies have changed.
//   - That data stays data if a start-up copies it to the path of a pack's file or of a start-up file. That file is a
//     start-up file until the next write, unless data in its folder has gone or shrunk meanwhile, or the disk has no other data.
package written
