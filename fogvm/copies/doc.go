// Package copies keeps a node's part in the copies of replicas' data. It votes, follows a holder's
// stream as a standby, takes over, and as a holder keeps the record true. Package copyrules has the
// rules, package disklog moves the bytes, and the caller's plan says which role it wants.
//
// Guarantees:
//
//   - Borrow succeeds only on the node that a quorum has accepted as the holder, and whose disks have
//     every confirmed write.
//   - A VM confirms no write until the Service has given its log the current rule.
//   - Every vote is on disk before it is answered.
//   - A copy is deleted only when its holder no longer needs it. A copy that may have writes that its
//     successor lacks is saved before it is overwritten.
//   - A member obeys only nodes that a holder has named in a record, as long as any of those lives.
//   - A voter promises nothing while the holder answers and objects.
//
// Not guaranteed: anything against a member that lies. Each member can read and change the data.
package copies
