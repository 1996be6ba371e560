//! The crossings and refusals that a run must reach, so that it cannot pass without testing them.

macro_rules! cases {
    ($($name:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Case {
            $($name,)*
        }

        impl Case {
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

cases! {
    // A message has arrived.
    AcrossRoute,
    AtAcceptedLeaf,
    AtDialledLeaf,
    AtGroupBehindLeaf,
    AtGroupMember,
    AtStream,
    BetweenLeaves,
    CalloutRequest,
    CalloutResponse,
    DeliveryAtStream,
    DeliveryFromLeaf,
    DeliveryOfPullThroughImport,
    GatewayReplyAtClient,
    GatewaySubject,
    ResponseThroughImport,
    ThroughServiceImport,
    ThroughStreamImport,
    ThroughTwoImports,
    // A message has been let through.
    HeldDeliveryReleased,
    HeldMessageOutlastsSender,
    HeldMessageReleased,
    Mapped,
    PermittedResponse,
    Rerouted,
    ResponseThroughGateway,
    WithheldMessageWritten,
    // A message has been refused.
    CalloutHiddenFromConnection,
    CalloutHiddenFromStream,
    CalloutNotEntered,
    CalloutNotExported,
    CalloutPublishRefused,
    GatewayPublishRefused,
    HeldMessageLostImport,
    HeldMessageLostSender,
    ImportWithoutExport,
    IsolatedAcrossImport,
    IsolatedAcrossRoute,
    IsolatedOnOneServer,
    JetStreamApiNotEntered,
    LeafClosedForViolation,
    LeafDenyIncoming,
    LeafDenyOutgoing,
    OwnClusterSkipped,
    PublishDenied,
    PullEnded,
    ReplyDenied,
    ResponseLostImport,
    ResponseLostRequester,
    SecondResponseRefused,
    StoredSubjectDenied,
    SubscribeDenied,
    UserExpired,
    WithheldMessageDropped,
}
