package controller

import (
	"crypto/sha256"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/metadata"
)

// Tokens store principals in Kafka's format, such as "User:alice".

// userPrincipal is the only type of principal that may renew tokens.
const userPrincipal = "User"

// TokenReply holds a delegation token and its HMAC, which is its password (KIP-48). Times are Unix milliseconds.
type TokenReply struct {
	Token metadata.DelegationTokenRecord
	HMAC  []byte
}

// tokenIndex finds a token by its HMAC. Any authenticated client can request that, so the cost must not grow with the
// number of tokens. The keys are digests, so that the duration of a lookup reveals nothing about an HMAC.
type tokenIndex struct {
	secret string
	ids    map[[sha256.Size]byte]string
}

func newTokenIndex(secret string) tokenIndex {
	return tokenIndex{secret, map[[sha256.Size]byte]string{}}
}

// key returns the digest of the HMAC of the token with this ID.
func (x tokenIndex) key(id string) [sha256.Size]byte {
	return sha256.Sum256((&metadata.DelegationTokenRecord{TokenID: id}).HMAC(x.secret))
}

// rebuild makes the index describe img.
func (x tokenIndex) rebuild(img *metadata.Image) {
	clear(x.ids)
	for id := range img.DelegationTokens().All() {
		x.ids[x.key(id)] = id
	}
}

// replay updates the index for a batch of records.
func (x tokenIndex) replay(recs []metadata.Record) {
	for _, rec := range recs {
		switch rec := rec.(type) {
		case *metadata.DelegationTokenRecord:
			x.ids[x.key(rec.TokenID)] = rec.TokenID
		case *metadata.RemoveDelegationTokenRecord:
			delete(x.ids, x.key(rec.TokenID))
		}
	}
}

// tokenSecret returns delegation.token.secret.key, or an error if tokens are unavailable.
func (o *op) tokenSecret() (string, *Error) {
	secret := o.c.opt.Static.String(config.DelegationTokenSecretKey)
	switch {
	case secret == "":
		return "", errorf(ErrTokenAuthDisabled, "delegation.token.secret.key is not set")
	case o.img.MetadataVersion() < metadata.LevelDelegationTokens:
		return "", errorf(ErrUnsupportedVersion, "delegation tokens need metadata.version %d",
			metadata.LevelDelegationTokens)
	}
	return secret, nil
}

// endOfLifetime returns the time in Unix milliseconds at which the requested milliseconds have passed, but at most those
// of the named setting. Values <= 0 select the setting.
func (o *op) endOfLifetime(requested int64, setting config.BrokerNumber) int64 {
	lifetime := o.c.opt.Static.Long(setting)
	if requested > 0 {
		lifetime = min(lifetime, requested)
	}
	return saturate.Add(o.now.UnixMilli(), lifetime)
}

// CreateDelegationToken creates a token for owner. The caller must have authorized requester.
func (c *Controller) CreateDelegationToken(
	at At, req *kmsg.CreateDelegationTokenRequest, owner, requester string,
) Result {
	o := c.begin(at)
	secret, err := o.tokenSecret()
	if err != nil {
		return failed(err)
	}
	var renewers []string
	for _, r := range req.Renewers {
		if r.PrincipalType != userPrincipal {
			return failed(errorf(ErrInvalidPrincipalType, "a renewer is a %s, not a %s", userPrincipal,
				r.PrincipalType))
		}
		renewers = append(renewers, r.PrincipalType+":"+r.PrincipalName)
	}
	// Renewals can extend the token up to this time, but not beyond.
	last := o.endOfLifetime(req.MaxLifetimeMillis, config.DelegationTokenMaxLifetimeMs)
	rec := &metadata.DelegationTokenRecord{
		Owner: owner, Requester: requester, Renewers: renewers,
		TokenID:        kafka.NewUUID(randomBytes{c.opt.Rand}).String(),
		IssueTimestamp: at.Now.UnixMilli(), MaxTimestamp: last,
		ExpirationTimestamp: min(last, o.endOfLifetime(0, config.DelegationTokenExpiryTimeMs)),
	}
	o.add(rec)
	return o.boundedToken(owner, TokenReply{*rec, rec.HMAC(secret)})
}

// findToken returns the token with the given HMAC, if principal is its owner or a renewer, or if
// ofAnyOwner is set.
func (o *op) findToken(given []byte, principal string, ofAnyOwner bool) (*metadata.DelegationTokenRecord, *Error) {
	if _, err := o.tokenSecret(); err != nil {
		return nil, err
	}
	var found *metadata.DelegationTokenRecord
	if id, ok := o.c.tokens.ids[sha256.Sum256(given)]; ok {
		found, _ = o.img.DelegationTokens().Get(id)
	}
	switch {
	case found == nil:
		return nil, errorf(ErrTokenNotFound, "no token has this HMAC")
	case !ofAnyOwner && principal != found.Owner && !slices.Contains(found.Renewers, principal):
		return nil, errorf(ErrTokenOwnerMismatch, "%s is neither owner nor renewer of the token", principal)
	}
	return found, nil
}

// reissue rewrites a token with a new expiry time in Unix milliseconds, capped at its MaxTimestamp.
func (o *op) reissue(token *metadata.DelegationTokenRecord, expires int64) Result {
	if min(token.MaxTimestamp, token.ExpirationTimestamp) < o.now.UnixMilli() {
		// The periodic task has not removed the token yet. A new expiry time must not make it valid again.
		return failed(errorf(ErrTokenExpired, "the token has expired"))
	}
	rec := *token
	rec.ExpirationTimestamp = min(rec.MaxTimestamp, expires)
	o.add(&rec)
	return o.atomicResult(TokenReply{Token: rec})
}

// RenewDelegationToken extends a token by the requested period, capped at delegation.token.expiry.time.ms.
func (c *Controller) RenewDelegationToken(at At, req *kmsg.RenewDelegationTokenRequest, principal string) Result {
	o := c.begin(at)
	token, err := o.findToken(req.HMAC, principal, false)
	if err != nil {
		return failed(err)
	}
	return o.reissue(token, o.endOfLifetime(req.RenewTimeMillis, config.DelegationTokenExpiryTimeMs))
}

// ExpireDelegationToken makes a token expire after the requested period, or immediately if that is negative. An
// administrator may expire any token, and another principal only one of which it is the owner or a renewer.
func (c *Controller) ExpireDelegationToken(
	at At, req *kmsg.ExpireDelegationTokenRequest, principal string, isAdministrator bool,
) Result {
	o := c.begin(at)
	token, err := o.findToken(req.HMAC, principal, isAdministrator)
	if err != nil {
		return failed(err)
	}
	if req.ExpiryPeriodMillis < 0 {
		// The token is removed now and not by the periodic task, so that brokers stop accepting it.
		o.add(&metadata.RemoveDelegationTokenRecord{TokenID: token.TokenID})
		ended := *token
		ended.ExpirationTimestamp = at.Now.UnixMilli()
		return o.atomicResult(TokenReply{Token: ended})
	}
	return o.reissue(token, saturate.Add(at.Now.UnixMilli(), req.ExpiryPeriodMillis))
}

// expireTokens removes expired tokens and reports whether work remains.
func (o *op) expireTokens() (more bool) {
	now := o.now.UnixMilli()
	var recs []metadata.Record
	for id, rec := range o.img.DelegationTokens().All() {
		if rec.MaxTimestamp >= now && rec.ExpirationTimestamp >= now {
			continue
		}
		if len(recs) == recordsPerRun {
			// Leave the rest to the next run, so that one run cannot stall the controller.
			more = true
			break
		}
		recs = append(recs, &metadata.RemoveDelegationTokenRecord{TokenID: id})
	}
	o.add(recs...)
	return more
}

// DescribeDelegationTokens returns the tokens for which visible returns true, with their HMACs.
func DescribeDelegationTokens(
	image *metadata.Image, secret string, visible func(*metadata.DelegationTokenRecord) bool,
) []TokenReply {
	var out []TokenReply
	for _, rec := range image.DelegationTokens().All() {
		if visible(rec) {
			out = append(out, TokenReply{*rec, rec.HMAC(secret)})
		}
	}
	return out
}

// SplitPrincipal splits a principal such as "User:alice" into type and name.
func SplitPrincipal(text string) (kind, name string) {
	kind, name, _ = strings.Cut(text, ":")
	return kind, name
}
