package api

import (
	"crypto/rand"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// describeScram lists the mechanisms and iterations of SCRAM credentials, never salts or keys (KIP-554).
func (a *brokerAPI) describeScram(
	r *network.Request, req *kmsg.DescribeUserSCRAMCredentialsRequest,
) *kmsg.DescribeUserSCRAMCredentialsResponse {
	return describedScram(r, req, a.image())
}

// describeScram serves DescribeUserScramCredentials from the controller's committed metadata.
func (a *ControllerAPI) describeScram(r *network.Request) (kmsg.Response, error) {
	return describedScram(r, r.Msg.(*kmsg.DescribeUserSCRAMCredentialsRequest), a.host.Committed()), nil
}

func describedScram(
	r *network.Request, req *kmsg.DescribeUserSCRAMCredentialsRequest, image *metadata.Image,
) *kmsg.DescribeUserSCRAMCredentialsResponse {
	resp := req.ResponseKind().(*kmsg.DescribeUserSCRAMCredentialsResponse)
	if !authorizeCluster(r, security.Describe) {
		resp.ErrorCode, resp.ErrorMessage =
			kerr.ClusterAuthorizationFailed.Code, &kerr.ClusterAuthorizationFailed.Description
		for _, user := range req.Users {
			resp.Results = append(resp.Results, kmsg.DescribeUserSCRAMCredentialsResponseResult{
				User: user.Name, ErrorCode: resp.ErrorCode, ErrorMessage: resp.ErrorMessage,
			})
		}
		return resp
	}
	resp.ErrorMessage = new("")
	for _, user := range controller.DescribeUserScramCredentials(image, req) {
		one := kmsg.NewDescribeUserSCRAMCredentialsResponseResult()
		one.User, one.ErrorCode, one.ErrorMessage = user.User, faultCode(user.Err), new("")
		if user.Err != nil {
			one.ErrorMessage = &user.Err.Message
		}
		for _, credential := range user.Credentials {
			info := kmsg.NewDescribeUserSCRAMCredentialsResponseResultCredentialInfo()
			info.Mechanism, info.Iterations = credential.Mechanism, credential.Iterations
			one.CredentialInfos = append(one.CredentialInfos, info)
		}
		resp.Results = append(resp.Results, one)
	}
	return resp
}

// alterScram sets and deletes SCRAM credentials. The response has one result per user.
func (a *ControllerAPI) alterScram(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.AlterUserSCRAMCredentialsRequest)
	if !authorizeCluster(r, security.Alter) {
		return nil, kerr.ClusterAuthorizationFailed
	}
	reply, err := submit[controller.AlterScramReply](a, r, (*controller.Controller).AlterUserScramCredentials, req)
	if err != nil {
		return nil, err
	}
	resp := req.ResponseKind().(*kmsg.AlterUserSCRAMCredentialsResponse)
	for _, user := range reply.Users {
		resp.Results = append(resp.Results, alteredScram(user.User, faultCode(user.Err), faultMessage(user.Err)))
	}
	return resp, nil
}

func alteredScram(user string, code int16, message *string) kmsg.AlterUserSCRAMCredentialsResponseResult {
	one := kmsg.NewAlterUserSCRAMCredentialsResponseResult()
	one.User, one.ErrorCode, one.ErrorMessage = user, code, message
	return one
}

// describePasswords serves call.Passwords.
func (a *brokerAPI) describePasswords(r *network.Request, _ call.None) (extension.Passwords, error) {
	described := extension.Passwords{OldInUse: r.ClientsWithOldPassword()}
	for _, c := range a.image().ScramCredentials().All() {
		described.Passwords = append(described.Passwords, extension.Password{
			User: c.Name, Mechanism: c.Mechanism, Salt: c.Salt, Iterations: c.Iterations, HasOld: c.OldPassword() != nil,
		})
	}
	return described, nil
}

// changePassword serves call.ChangePassword.
func (a *ControllerAPI) changePassword(r *network.Request, change extension.PasswordChange) (call.None, error) {
	_, err := submit[controller.AlterScramReply](a, r, (*controller.Controller).ChangePassword, change)
	return call.None{}, err
}

func recordPasswordChange(r *network.Request, change extension.PasswordChange, _ call.None) {
	info := events.AccessInfo{User: change.User}
	if len(change.New) > 0 {
		recordEvent(r, events.Entry{Reason: events.CredentialSet, Info: info})
	}
	if !change.KeepOld {
		recordEvent(r, events.Entry{Reason: events.OldPasswordRevoked, Info: info})
	}
}

// describeAccess serves call.Access. A client with ALTER on the cluster can set any password anyway. With DESCRIBE_TOKENS on every
// user, a client already sees their tokens, which are passwords too (KIP-373).
func (a *ControllerAPI) describeAccess(r *network.Request, _ call.None) (extension.Access, error) {
	everyUser := security.Resource{Type: security.User, Name: metadata.ACLWildcard}
	// With allow.everyone.if.no.acl.found, a cluster that has no ACL on users would give the hashes to every client.
	stranger := security.Principal{Type: r.Principal.Type, Name: rand.Text()}
	isGranted := r.Permits(security.DescribeTokens, everyUser) && !r.PermitsOther(stranger, r.ClientAddr, security.DescribeTokens, everyUser)
	if !isGranted && !authorizeCluster(r, security.Alter) {
		return extension.Access{}, kerr.ClusterAuthorizationFailed
	}
	// A controller that was deposed unnoticed would bring a revoked password back to the standby.
	if _, err := a.metadataOffset(r, call.None{}); err != nil {
		return extension.Access{}, err
	}
	return a.host.Committed().Access().Without(controller.LocalPrincipals(a.node.Config)), nil
}
