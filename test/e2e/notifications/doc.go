// Package notifications stages outages on real processes, and checks what a real Alertmanager and a real SMTP server
// receive. Nobody runs doctor, and all delays are the defaults. Run it with `make notifications`.
package notifications
