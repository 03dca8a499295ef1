package notify

import (
	"context"
	"crypto/tls"
	"errors"
	"net"

	"github.com/wneessen/go-mail"

	"github.com/stelelog/stele/internal/base/config"
)

func (s Sender) sendMail(ctx context.Context, address string, m Message) error {
	server, err := config.ParseMailURL(address)
	if err != nil {
		return err
	}
	letter := mail.NewMsg()
	if err := errors.Join(letter.From(server.From), letter.To(server.To...)); err != nil {
		return err
	}
	letter.Subject("[Stele " + m.cluster() + "] " + m.Title())
	letter.SetGenHeader("Auto-Submitted", "auto-generated") // RFC 3834: no out-of-office replies
	letter.SetBodyString(mail.TypeTextPlain, m.Text())
	client, err := mail.NewClient(server.Host, s.mailOptions(ctx, server)...)
	if err != nil {
		return err
	}
	err = client.DialAndSendWithContext(ctx, letter)
	// Some servers hang up instead of answering QUIT. A retry would then deliver the mail again and again.
	if letter.IsDelivered() {
		return nil
	}
	return err
}

// mailOptions configures a client whose connection is closed when ctx ends.
func (s Sender) mailOptions(ctx context.Context, server config.Mail) []mail.Option {
	dial := func(_ context.Context, network, address string) (net.Conn, error) {
		conn, err := s.Dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, func() { conn.Close() })
		if server.ImplicitTLS {
			return tls.Client(conn, &tls.Config{ServerName: server.Host}), nil
		}
		return conn, nil
	}
	options := []mail.Option{mail.WithDialContextFunc(dial), mail.WithPort(server.Port)}
	switch {
	case server.ImplicitTLS:
		options = append(options, mail.WithSSL())
	case server.NoStartTLS:
		options = append(options, mail.WithTLSPolicy(mail.NoTLS))
	case server.User == "":
		options = append(options, mail.WithTLSPolicy(mail.TLSOpportunistic))
	default:
		options = append(options, mail.WithTLSPolicy(mail.TLSMandatory))
	}
	if server.User != "" {
		// The library's own choice would exclude these two with smtps://, because it has not set up the TLS itself.
		mechanisms := mail.WithOpportunisticSMTPAuth(mail.SMTPAuthPlain, mail.SMTPAuthLogin)
		options = append(options, mechanisms, mail.WithUsername(server.User), mail.WithPassword(server.Password))
	}
	return options
}
