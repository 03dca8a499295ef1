// Package guard judges a whole run of a simulator, after each seed has passed its own checks.
//
// Passing seeds prove little in two situations. A change may keep the seeds from reaching a case, such as a truncation,
// so that the checks of that case no longer run. Or a bug may make a checker use an excuse, such as "the disk was
// full", much more often. So each required case has a floor, and each excuse has a ceiling.
//
// Both limits count seeds, because seeds are independent of each other and records are not: one election can lose one
// record or a thousand. [Set.Measure] turns a long run into [Rates], and [Set.Judge] compares another run with those.
package guard
