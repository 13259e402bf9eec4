// Package nodebuild runs the steps of a build in a builder: a copy of form on another machine, usually in
// a throw-away VM. It has both ends of the stream between them, and knows nothing of the swarm.
//
// form sends its own program, so both ends write the same layers, and their stream needs no compatibility. The
// layers come back, because the key signs only bytes that its own machine has hashed.
//
// Guarantees:
//   - A builder gets only the files that a step reads, and only the secrets that a step mounts. It gets no
//     key, no password of a Formfile's user and no credential of a registry.
//   - A file that the builder's cache has is not sent again. A build that a Session has finished before
//     starts no builder, while the store has its layers.
//   - Everything from a builder is bounded and checked, and each image must match its SHA-256. The caller
//     makes the pack's settings from its own Formfile.
//   - A builder stops when its input ends.
//
// Not guaranteed: that the layers are what the steps make. The builder's host can change them.
package nodebuild
